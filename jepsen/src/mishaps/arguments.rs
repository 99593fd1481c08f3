//! The arguments of `jepsen mishaps`.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use tests::Program;

use super::doctor;
use super::script::Script;
use super::search::Search;
use crate::run::{UNKNOWN_VERSION, version};
use crate::say;

/// The arguments of `jepsen mishaps`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Files with scripts. Without files, the scripts are random.
    files: Vec<PathBuf>,
    /// The Quorate server. Its `etcdutl` must be beside it.
    #[arg(long, value_name = "PATH")]
    program: PathBuf,
    /// The etcd server. Its `etcdutl` must be beside it.
    #[arg(long, value_name = "PATH", required_unless_present = "doctor")]
    real_etcd: Option<PathBuf>,
    /// Judges the doctor and the page at the end of each script, instead of comparing with etcd. Needs `etcdctl` beside the server.
    #[arg(long, conflicts_with_all = ["real_etcd", "lazy"])]
    doctor: bool,
    /// Gives each random script several members, and one step that harms one of them.
    #[arg(long, conflicts_with = "files")]
    one_fault: bool,
    /// The seed of the first random script; by default it is random itself. Each further script has the next number.
    #[arg(long, conflicts_with = "files")]
    seed: Option<u64>,
    /// Minutes after which no further random script begins.
    #[arg(long, default_value_t = 10, conflicts_with = "files")]
    minutes: u32,
    /// The most random scripts.
    #[arg(long, conflicts_with = "files")]
    scripts: Option<usize>,
    /// Number of clusters that run at the same time.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=100))]
    jobs: u16,
    /// Runs a script on etcd only if it has cost Quorate something.
    #[arg(long)]
    lazy: bool,
    /// Does not shorten the script of a fault.
    #[arg(long)]
    no_shrink: bool,
    /// The directory for the evidence.
    #[arg(long, default_value = "jepsen-mishaps")]
    out: PathBuf,
}

impl Arguments {
    /// Runs the scripts. Returns false if one has shown a fault.
    ///
    /// # Errors
    /// If a program or a script is wrong, or the tool has failed.
    pub async fn run(self) -> Result<bool> {
        let ours = server(&self.program, true)?;
        let etcd = self.real_etcd.as_deref().map(|path| server(path, false)).transpose()?;
        let scripts = self.scripts()?;
        let jobs = self.jobs.into();
        let Some(etcd) = etcd else { return doctor::search(&ours, scripts, jobs, &self.out).await };
        let search = Search { ours, etcd, out: self.out, jobs, is_lazy: self.lazy, shrinks: !self.no_shrink };
        search.run(scripts).await
    }

    /// The stored or the random scripts, each with a name.
    fn scripts(&self) -> Result<Box<dyn Iterator<Item = (String, Script)>>> {
        if !self.files.is_empty() {
            let stored = self.files.iter().enumerate().map(|(at, file)| {
                // The number keeps the evidence of two files with the same name apart.
                let name = format!("{}-{}", at + 1, file.file_stem().unwrap_or_default().display());
                Ok((name, Script::read(file)?))
            });
            return Ok(Box::new(stored.collect::<Result<Vec<_>>>()?.into_iter()));
        }
        let first = self.seed.unwrap_or_else(|| rand::random_range(0..1_000_000_000));
        say(format!("seeds from {first} on"));
        let deadline = Instant::now() + Duration::from_secs(60) * self.minutes;
        let seeds = (first..=u64::MAX).take(self.scripts.unwrap_or(usize::MAX));
        let seeds = seeds.take_while(move |_| Instant::now() < deadline);
        let draw = if self.one_fault { Script::draw_one_fault } else { Script::draw };
        Ok(Box::new(seeds.map(move |seed| (format!("seed-{seed}"), draw(seed)))))
    }
}

fn server(path: &Path, is_ours: bool) -> Result<Program> {
    let path = std::fs::canonicalize(path).with_context(|| format!("no server at {}", path.display()))?;
    let etcdutl = path.with_file_name("etcdutl");
    ensure!(etcdutl.exists(), "restores need {}: put that program beside the server", etcdutl.display());
    let names_quorate = !version(&Program::at(path.clone(), true))?.ends_with(UNKNOWN_VERSION);
    let wanted = if is_ours { "--program needs Quorate" } else { "--real-etcd needs etcd" };
    ensure!(names_quorate == is_ours, "{wanted}, but `{} --version` names another program", path.display());
    Ok(Program::at(path, is_ours))
}
