//! `restore`: takes the member of this host back to a backup.
//!
//! ```text
//!   settings ─► lock ─► read the source ─► members, generation, IDs ─► new files ─► old files aside ─► the others' command
//!   └───────────────── changes nothing ──────────────────────────────┘
//! ```
//!
//! The IDs of the members follow from the source and the generation. So hosts that differ in either never form a cluster.

mod generation;
mod members;
mod source;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use datadir::Founding;
use datadir::reset::Note;
use gocli::failure::Failure;
use gocli::output::print_line;
use gocli::progress::Progress;
use snapshot::file::Hasher;

use self::source::{Archived, Source};
use crate::archive::PastState;
use crate::console::Console;
use crate::host::{Host, Location, REVISIONS_PER_GENERATION, flag, old_data_line, with_causes};
use crate::keys::KeyFile;

/// The help text.
pub const ABOUT: &str =
    "Takes the member of this host back to a backup, and drops all later writes. The command reads the
member's settings as etcd.service does, and keeps the old data in a folder member.before-TIME.

  etcdutl restore /root/backup.db          from a snapshot file
  etcdutl restore s3://bucket/a.db         from a snapshot in a bucket
  etcdutl restore --to-time=-10m           from the member's own archive; \"now\" is the newest data
  etcdutl restore URL --to-time=now        from another archive

1. Stop all members with \"systemctl stop etcd\".
2. Run this command on one host, as root. It prints the command for the other hosts.
3. Run that command on the other hosts, and start all members.

The cluster gets the voters that the backup lists, or those of --members. Its revision jumps ahead,
so that watchers read all keys again. With an archive, the cluster keeps its ID and continues the
archive. Without one, it gets a new ID.";

/// The argument and flags of `restore`.
#[derive(Debug, clap::Args)]
pub struct Restore {
    #[command(flatten)]
    past: PastState,
    #[arg(long, value_name = "uint", value_parser = gotext::parse_decimal)]
    #[arg(help = "take the state after this log entry of --branch; the first host prints it")]
    to_entry: Option<u64>,
    #[arg(long, value_name = "string")]
    #[arg(
        help = "the members of the restored cluster, as in n1=https://10.0.0.1:2380,… (default: those in the backup)"
    )]
    members: Option<String>,
    #[arg(long, value_name = "uint", value_parser = gotext::parse_decimal)]
    #[arg(
        help = "the number of this restore, the same on all hosts; repeating a restore needs a higher one"
    )]
    generation: Option<u64>,
    #[arg(long, value_name = "string")]
    #[arg(help = "refuse unless the data and the cluster match these checksums; the first host prints them")]
    expect: Option<String>,
    #[arg(long, help = "restore a backup without a digest or with a wrong one (a copied db file has none)")]
    skip_hash_check: bool,
    #[command(flatten)]
    keys: KeyFile,
    #[command(flatten)]
    location: Location,
    #[arg(value_name = "[<filename or url>]")]
    words: Vec<OsString>,
}

impl Restore {
    /// Replaces the member's data, and prints the next steps.
    ///
    /// # Errors
    /// If the member runs, the backup cannot be read, or it does not fit this host.
    pub fn run(self) -> Result<(), Failure> {
        self.check_arguments()?;
        let host = self.location.read()?;
        take_variables(&host)?;
        let mut reset = host.claim()?;
        let past = reset.past().map_err(with_causes)?;
        let archived = Archived::of(&host)?;
        let source = Source::read(&self, &host, &reset.scratch().map_err(with_causes)?)?;

        let evidence = generation::Evidence {
            source: &source.name,
            of_source: source.generation,
            of_archive: archived.as_ref().map_or(0, |archived| archived.generation),
            past: &past,
        };
        let generation = evidence.choose(self.generation).map_err(|refusal| {
            let command = self.command(&source, refusal.next(), None);
            Failure::general(format!("{refusal}\n    {command}"))
        })?;
        let token = format!("{} {generation}", source.name);
        let owner = archived.map(|archived| archived.cluster_id);
        let founding = members::founding(&host, self.members.as_deref(), &source.members, &token, owner)
            .map_err(Failure::general)?;
        let checksums = Checksums::of(&source, &founding);
        self.expect.as_deref().map_or(Ok(()), |expected| checksums.compare(expected))?;

        let note = Note { source: source.name.clone(), generation, generation_before: generation - 1 };
        let bump = (generation - source.generation) * REVISIONS_PER_GENERATION;
        let data_dir = reset.places().data_dir().to_owned();
        let mut progress = Progress::new("restoring");
        let old_data = Console::during(None, || {
            reset
                .restore(&founding, source.image(), bump, &note, &mut |done, total| progress.set(done, total))
        });
        drop(progress);
        let old_data = old_data.map_err(with_causes)?;

        print_line(summary(&host, &source, &founding, &data_dir, old_data.as_deref()))?;
        if self.expect.is_some() || founding.founders.len() == 1 {
            return print_line(format!("Next, {}", host.start_advice()));
        }
        let copy = if source.is_local_file {
            "stop the members on the other hosts, copy the file to the same path there, and run this"
        } else {
            "stop the members on the other hosts, and run this there"
        };
        let command = self.command(&source, generation, Some(&checksums));
        print_line(format!("Next, {copy}:\n    {command}\nThen, on each host, {}", host.start_advice()))
    }

    fn check_arguments(&self) -> Result<(), Failure> {
        match self.words.len() {
            0 if !self.reads_archive() => Err(Failure::args(
                "restore needs a backup: name a snapshot, or take the member's archive with --to-time=now or an earlier time",
            )),
            0 | 1 => Ok(()),
            _ => Err(Failure::args("restore takes only one backup")),
        }
    }

    fn reads_archive(&self) -> bool {
        self.past.is_given() || self.to_entry.is_some()
    }

    /// The command that gives the same data on each host, whenever it runs.
    fn command(&self, source: &Source, generation: u64, checksums: Option<&Checksums>) -> String {
        let mut words = vec!["etcdutl restore".to_owned()];
        words.extend(source.words.iter().cloned());
        words.extend(self.members.as_ref().map(|members| flag("members", members)));
        words.extend(self.skip_hash_check.then(|| "--skip-hash-check".to_owned()));
        words.extend(
            self.keys.path().map(|path| flag("archive-key-file", path.as_os_str().as_encoded_bytes())),
        );
        words.extend(self.location.flags());
        words.push(format!("--generation={generation}"));
        words.extend(checksums.map(|Checksums { data, cluster }| format!("--expect={data}-{cluster}")));
        words.join(" ")
    }
}

/// The value of `--expect`. It names the cause at once if a host would not join the others.
struct Checksums {
    data: String,
    cluster: String,
}

impl Checksums {
    fn of(source: &Source, founding: &Founding) -> Self {
        let members = Vec::from_iter(founding.founders.iter().map(|member| member.id));
        let cluster = format!("{} {}", founding.identity.cluster_id, datadir::ids::cluster_id(&members));
        Self { data: checksum(&source.name), cluster: checksum(&cluster) }
    }

    fn compare(&self, expected: &str) -> Result<(), Failure> {
        let cause = match expected.split_once('-') {
            None => return Err(Failure::args("--expect needs the value that the first host has printed")),
            Some((data, _)) if data != self.data => {
                "this is another backup than on the first host: copy that host's file"
            }
            Some((_, cluster)) if cluster != self.cluster => {
                "this host would begin another cluster than the first one: give it the same --archive in its settings, and run the printed command unchanged"
            }
            Some(_) => return Ok(()),
        };
        Err(Failure::general(format!("{cause}. Nothing was changed.")))
    }
}

fn checksum(text: &str) -> String {
    let mut hasher = Hasher::default();
    hasher.update(text.as_bytes());
    hasher.finish().to_string()[..8].to_owned()
}

fn summary(
    host: &Host,
    source: &Source,
    founding: &Founding,
    data_dir: &Path,
    old_data: Option<&Path>,
) -> String {
    let names = Vec::from_iter(founding.founders.iter().map(|member| member.name.escape_debug().to_string()));
    let archive = match host.config.flags.archive.as_str() {
        "" => "It has a new ID, and no archive.".to_owned(),
        url => format!("It writes to the archive {url}."),
    };
    format!(
        "Restored the member {} in {}, from {}.\nThe cluster has the members {}. {archive}\n\
         Any other host needs `etcdctl member join`, once these run.\n{}",
        host.config.flags.name.escape_debug(),
        data_dir.display(),
        source.description,
        names.join(", "),
        old_data_line(old_data)
    )
}

/// Runs this command again with the member's other variables, such as the credentials and the proxy of its store. The
/// libraries read those from the environment. A variable of the caller stays.
fn take_variables(host: &Host) -> Result<(), Failure> {
    let lacks =
        |name: &str| !name.starts_with("ETCD_") && name != "DAEMON_ARGS" && std::env::var_os(name).is_none();
    let missing = Vec::from_iter(host.variables.iter().filter(|(name, _)| !name.is_empty() && lacks(name)));
    if missing.is_empty() {
        return Ok(());
    }
    let mut words = std::env::args_os();
    let mut again = Command::new(std::env::current_exe().map_err(Failure::general)?);
    let error = again.arg0(words.next().unwrap_or_default()).args(words).envs(missing).exec();
    Err(Failure::general(format!("cannot run with the variables of {}: {error}", host.files)))
}
