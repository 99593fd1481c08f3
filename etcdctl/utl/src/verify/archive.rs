//! `snapshot verify` for an archive: restores the newest second, and compares its hash with the cluster's.

use std::path::Path;
use std::time::Duration;

use archive::checksum::Checksum;
use archive::restore::{self, Request, Restored, Target};
use archive::{Branch, Error, Refusal, time};
use gocli::failure::{Failure, exit};
use gocli::json::Object;
use gocli::output::{self, Format, line};
use snapshot::verify::Severity;

use super::{Verify, severity_name};
use crate::archive::choices;
use crate::archive::read::{self, Bars};
use crate::{object, print};

/// The result of the command.
struct Report {
    /// The restored state, and its hash. `None`: the restore failed.
    restored: Option<(Restored, u32)>,
    is_suspect: bool,
    findings: Vec<(Severity, String)>,
}

/// Prints a report, also if the restore fails.
pub(super) fn run(command: &Verify, path: &Path, format: Format) -> Result<(), Failure> {
    let branch = command.branch.as_deref().map(str::parse::<Branch>).transpose().map_err(Failure::args)?;
    let request = Request { branch, target: Target::Newest, is_checked: true };
    let store = read::open(path)?.with_keys(command.keys.read()?);
    let dir = read::workspace(&object::temporary_directory())?;
    let restored = object::wait(async || {
        let mut bars = Bars::new();
        let mut progress = |phase, done, of| bars.set(phase, done, of);
        let (restored, state) = restore::state(&store, request, dir.path(), &mut progress).await?;
        let hash = match restored.compared.filter(|recorded| recorded.index == restored.at.index) {
            Some(recorded) => recorded.hash,
            None => state.hash_kv()?.hash,
        };
        Ok::<_, Refusal>((restored, hash))
    })?;
    let verdict = match &restored {
        Err(refusal) if refusal.error.is_local() => {
            "cannot check the archive (TMPDIR needs space for three copies of the data)"
        }
        _ => "the archive has failed the check",
    };
    let choices =
        restored.as_ref().err().map(|refusal| choices::for_verify(refusal, &store)).unwrap_or_default();
    let report = match restored {
        Ok((restored, hash)) => Report {
            findings: findings(&restored, command.max_age),
            is_suspect: restored.suspect.is_some(),
            restored: Some((restored, hash)),
        },
        Err(Refusal { error, .. }) => Report {
            restored: None,
            is_suspect: matches!(error, Error::Suspect(_)),
            findings: vec![(Severity::Error, error.to_string())],
        },
    };
    let mut out = Vec::new();
    match format {
        Format::Json => print::json_line(&mut out, |o| report.json(o, store.url())),
        _ => report.simple(&mut out),
    }
    output::write(&out)?;
    match report.first_error() {
        Some(error) => Err(Failure::new(exit::ERROR, format!("{verdict}: {error}{choices}"))),
        None => Ok(()),
    }
}

impl Report {
    fn first_error(&self) -> Option<&str> {
        self.findings.iter().find(|(severity, _)| *severity == Severity::Error).map(|(_, text)| &text[..])
    }

    fn simple(&self, out: &mut Vec<u8>) {
        if let Some((restored, hash)) = &self.restored {
            let keys = restored.keys.unwrap_or_default();
            line!(out, "branch: {}", restored.branch);
            line!(out, "time: {}, age: {}", time::show(restored.at.time), gotext::duration(age(restored)));
            line!(out, "revision: {}, keys: {keys}, hash: {hash}", restored.at.revision);
            if let Some(Checksum { revision, hash, .. }) = restored.compared {
                line!(out, "hash at revision {revision}: recorded {hash}, restored {hash}");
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
        o.value("suspect", self.is_suspect);
        if let Some((restored, hash)) = &self.restored {
            o.string("branch", &restored.branch.to_string());
            o.string("time", &time::show(restored.at.time));
            o.value("ageSeconds", age(restored).as_secs());
            o.value("revision", restored.at.revision);
            o.value("totalKey", restored.keys.unwrap_or_default());
            o.value("hash", hash);
            if let Some(recorded) = restored.compared {
                o.object("compared", |o| {
                    o.value("revision", recorded.revision);
                    o.value("recordedHash", recorded.hash);
                    o.value("restoredHash", recorded.hash);
                });
            }
        }
        o.objects("findings", &self.findings, |o, (severity, text)| {
            o.string("severity", severity_name(*severity));
            o.string("text", text);
        });
    }
}

/// The findings about a restore that has succeeded.
fn findings(restored: &Restored, age_max: Option<Duration>) -> Vec<(Severity, String)> {
    let mut findings = Vec::new();
    for error in &restored.damaged {
        findings.push((Severity::Error, format!("{error}; other objects took its place")));
    }
    if let Some(age_max) = age_max.filter(|age_max| !age_max.is_zero() && age(restored) > *age_max) {
        let age_max = gotext::duration(age_max);
        let text = format!("the newest change is older than --max-age={age_max}: run `etcdctl doctor`");
        findings.push((Severity::Error, text));
    }
    if restored.compared.is_none() {
        let text = "the cluster has recorded no hash since its newest base backup: only digests and revisions were compared";
        findings.push((Severity::Note, text.to_owned()));
    }
    findings.extend(restored.suspect.as_ref().map(|suspect| (Severity::Note, suspect.to_string())));
    findings
}

/// The whole seconds since the newest change in the archive.
fn age(restored: &Restored) -> Duration {
    Duration::from_secs(time::now().saturating_sub(restored.at.time) / 1000)
}
