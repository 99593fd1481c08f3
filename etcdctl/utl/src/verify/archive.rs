//! `snapshot verify` for an archive: restores the newest second, and compares its hash with the cluster's.

use std::path::Path;
use std::time::Duration;

use archive::verify::{self, Verified};
use archive::{Branch, time};
use gocli::failure::{Failure, exit};
use gocli::json::Object;
use gocli::output::{self, Format, line};
use gocli::progress::Progress;
use snapshot::verify::Severity;

use super::{Verify, severity_name};
use crate::archive::commands::{self, Bars};
use crate::{object, print};

/// The result of the command.
struct Report {
    /// `None`: the restore failed.
    verified: Option<Verified>,
    /// The number of keys in the restored state.
    keys: u64,
    findings: Vec<(Severity, String)>,
}

/// Prints a report, also if the restore fails.
pub(super) fn run(command: &Verify, path: &Path, format: Format) -> Result<(), Failure> {
    let branch = command.branch.as_deref().map(str::parse::<Branch>).transpose().map_err(Failure::args)?;
    let store = commands::open(path)?.with_keys(command.keys.read()?);
    let dir = commands::workspace(&object::temporary_directory())?;
    let verified = object::wait(async || {
        let mut bars = Bars::new();
        verify::newest(&store, branch, dir.path(), &mut |phase, done, of| bars.set(phase, done, of)).await
    })?;
    let verdict = match &verified {
        Err(error) if error.is_local() => {
            "cannot check the archive (TMPDIR needs space for three copies of the data)"
        }
        _ => "the archive has failed the check",
    };
    let report = match verified {
        Ok(verified) => Report::of(verified, command.max_age)?,
        Err(error) => {
            Report { verified: None, keys: 0, findings: vec![(Severity::Error, error.to_string())] }
        }
    };
    let mut out = Vec::new();
    match format {
        Format::Json => print::json_line(&mut out, |o| report.json(o, store.url())),
        _ => report.simple(&mut out),
    }
    output::write(&out)?;
    match report.first_error() {
        Some(error) => Err(Failure::new(exit::ERROR, format!("{verdict}: {error}"))),
        None => Ok(()),
    }
}

impl Report {
    /// Also checks the restored file, as the command does for each snapshot.
    fn of(verified: Verified, age_max: Option<Duration>) -> Result<Self, Failure> {
        let mut progress = Progress::new("verifying");
        let file = snapshot::verify::verify(&verified.file, &mut |done, of| progress.set(done, of));
        let file = file.map_err(Failure::general)?;
        let mut findings = findings(&verified, age_max);
        if verified.restored.suspect.is_some() && file.live_keys == 0 {
            let text = "the newest branch has no keys, but an earlier one has data: its members have probably lost their disks";
            findings.insert(0, (Severity::Error, text.to_owned()));
        }
        let of_file = file.findings.into_iter().filter(|finding| finding.severity == Severity::Error);
        findings.extend(
            of_file.map(|finding| (Severity::Error, format!("the restored state: {}", finding.text))),
        );
        Ok(Self { verified: Some(verified), keys: file.live_keys, findings })
    }

    fn first_error(&self) -> Option<&str> {
        self.findings.iter().find(|(severity, _)| *severity == Severity::Error).map(|(_, text)| &text[..])
    }

    fn simple(&self, out: &mut Vec<u8>) {
        if let Some(verified @ Verified { restored, hash, compared, .. }) = &self.verified {
            line!(out, "branch: {}", restored.branch);
            line!(out, "time: {}, age: {}", time::show(restored.at.time), gotext::duration(age(verified)));
            line!(out, "revision: {}, keys: {}, hash: {}", restored.at.revision, self.keys, hash.hash);
            if let Some((recorded, found)) = compared {
                let revision = recorded.revision;
                let recorded = recorded.hash;
                let found = found.hash;
                line!(out, "hash at revision {revision}: recorded {recorded}, restored {found}");
            }
        }
        for (severity, text) in &self.findings {
            line!(out, "{}: {text}", severity_name(*severity));
        }
        line!(out, "{}", if self.first_error().is_none() { "sound" } else { "not sound" });
    }

    fn json(&self, o: &mut Object<'_>, url: &str) {
        o.string("archive", url);
        o.value("sound", self.first_error().is_none());
        if let Some(verified @ Verified { restored, hash, compared, .. }) = &self.verified {
            o.string("branch", &restored.branch.to_string());
            o.value("suspect", restored.suspect.is_some());
            o.string("time", &time::show(restored.at.time));
            o.value("ageSeconds", age(verified).as_secs());
            o.value("revision", restored.at.revision);
            o.value("totalKey", self.keys);
            o.value("hash", hash.hash);
            if let Some((recorded, found)) = compared {
                o.object("compared", |o| {
                    o.value("revision", recorded.revision);
                    o.value("recordedHash", recorded.hash);
                    o.value("restoredHash", found.hash);
                });
            }
        }
        o.objects("findings", &self.findings, |o, (severity, text)| {
            o.string("severity", severity_name(*severity));
            o.string("text", text);
        });
    }
}

fn findings(verified: &Verified, age_max: Option<Duration>) -> Vec<(Severity, String)> {
    const SAVE: &str = "save a snapshot with `etcdctl snapshot save`";
    let Verified { restored, compared, later, .. } = verified;
    let revision = restored.at.revision;
    let mut errors: Vec<String> =
        restored.damaged.iter().map(|error| format!("{error}; other objects took its place")).collect();
    if verified.differs() {
        errors.push(format!("the restored state does not have the hash that the cluster recorded: {SAVE}"));
    }
    if restored.may_be_older || later.is_some() {
        errors.push(format!(
            "log entries after revision {revision} are missing, so the restore ends there: {SAVE}"
        ));
    }
    if let Some(age_max) = age_max.filter(|age_max| !age_max.is_zero() && age(verified) > *age_max) {
        let age_max = gotext::duration(age_max);
        errors.push(format!("the newest change is older than --max-age={age_max}: run `etcdctl doctor`"));
    }
    let no_hash = "the cluster has recorded no hash since its newest base backup: only digests and revisions were compared";
    let notes = compared.is_none().then(|| no_hash.to_owned());
    let notes = notes.into_iter().chain(restored.suspect.as_ref().map(commands::suspect_text));
    errors
        .into_iter()
        .map(|text| (Severity::Error, text))
        .chain(notes.map(|text| (Severity::Note, text)))
        .collect()
}

/// The whole seconds since the newest change in the archive.
fn age(verified: &Verified) -> Duration {
    Duration::from_secs(time::now().saturating_sub(verified.restored.at.time) / 1000)
}
