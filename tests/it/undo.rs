//! `etcdctl undo`, and the search of `etcdutl snapshot export`. `tests/kube/undo_test.go` runs them with Kubernetes.

/// Runs each scenario on both servers, and with the mutant of each of its rules, which it must catch.
macro_rules! scenarios {
    ($($scenario:ident: $($rule:ident),*;)*) => {$(
        mod $scenario {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn passes() -> Result<()> {
                for program in both() {
                    super::$scenario(Site::of(program).await?).await?;
                }
                Ok(())
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs etcdctl with mutants, named by MUTANT_ETCDCTL_BIN"]
            async fn catches_its_mutants() -> Result<()> {
                let etcdctl = PathBuf::from(std::env::var_os("MUTANT_ETCDCTL_BIN").context("MUTANT_ETCDCTL_BIN is not set")?);
                for mutant in ["", $(stringify!($rule)),*] {
                    let site = Site { etcdctl: etcdctl.clone(), mutant, ..Site::of(Program::ours()).await? };
                    let result = super::$scenario(site).await;
                    ensure!(result.is_ok() == mutant.is_empty(), "the mutant {mutant:?}: {result:?}");
                }
                Ok(())
            }
        }
    )*};
}

mod archive;
mod incidents;
mod limits;
mod model;
mod namespace;
mod prefix;
mod shop;
mod volumes;

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb as pb;
use tempfile::TempDir;
use tests::{Client, Member, Options, Program};
use tokio::process::Command;

/// A member, and a shell in which the tools reach it.
struct Site {
    program: Program,
    member: Member,
    client: Client,
    dir: TempDir,
    etcdctl: PathBuf,
    mutant: &'static str,
}

/// The end of a command.
#[derive(Debug)]
struct Ran {
    status: i32,
    stdout: String,
    stderr: String,
}

impl Ran {
    fn last_line(&self) -> &str {
        self.stdout.lines().last().unwrap_or_default()
    }
}

impl Site {
    async fn start(options: Options) -> Result<Self> {
        let program = options.program.clone();
        let member = Member::start_with(options).await?;
        let client = member.connect().await?;
        Ok(Self {
            program,
            member,
            client,
            dir: tempfile::tempdir()?,
            etcdctl: Program::etcdctl(),
            mutant: "",
        })
    }

    async fn of(program: Program) -> Result<Self> {
        Self::start(Options::new(program)).await
    }

    /// The same tools, with a new member that has this flag.
    async fn with_flag(self, flag: &str) -> Result<Self> {
        let new = Self::start(Options::new(self.program).arg(flag)).await?;
        Ok(Self { etcdctl: self.etcdctl, mutant: self.mutant, ..new })
    }

    /// A line of bash. Its process becomes the last command of the line.
    fn command(&self, line: &str) -> Command {
        let tools = r#"etcdctl() { exec -a etcdctl "$CTL" "$@"; }; etcdutl() { exec "$UTL" "$@"; }"#;
        let mut command = Command::new("bash");
        command.args(["-c", &format!("{tools}; {line}")]).current_dir(&self.dir);
        command.env_remove("ETCDCTL_BIN").env("CTL", &self.etcdctl).env("UTL", Program::etcdutl());
        command.env("ETCDCTL_ENDPOINTS", self.member.client_url()).env("ETCDCTL_COMMAND_TIMEOUT", "60s");
        command.env("QUORATE_MUTANT", self.mutant).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    async fn try_run(&self, line: &str) -> Result<Ran> {
        let output = self.command(line).output().await?;
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).context("the output is no text");
        Ok(Ran {
            status: output.status.code().unwrap_or(-1),
            stdout: text(output.stdout)?,
            stderr: text(output.stderr)?,
        })
    }

    async fn run(&self, line: &str) -> Result<Ran> {
        let ran = self.try_run(line).await?;
        ensure!(ran.status == 0, "{line}: {ran:#?}");
        Ok(ran)
    }

    /// Runs a line that must fail with this text, and change nothing. Returns its error.
    async fn refuses(&self, line: &str, text: &str) -> Result<String> {
        let before = self.revision().await?;
        let ran = self.try_run(line).await?;
        ensure!(ran.status != 0 && ran.stderr.contains(text), "{line}: {ran:#?}");
        ensure!(self.revision().await? == before, "{line} has written");
        Ok(ran.stderr)
    }

    /// Shows a plan, which must change nothing. Returns the command that applies it.
    async fn plan(&self, line: &str) -> Result<String> {
        let before = self.revision().await?;
        let plan = self.run(line).await?;
        ensure!(self.revision().await? == before, "{line} has written");
        ensure!(plan.last_line().ends_with(&format!(" --apply={before}")), "{plan:#?}");
        Ok(plan.last_line().to_owned())
    }

    async fn revision(&self) -> Result<i64> {
        Ok(self.client.list("\u{1}").await?.header.context("no header")?.revision)
    }

    async fn value(&self, key: &str) -> Result<Option<String>> {
        Ok(self.client.get(key).await?.map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
    }

    async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<()> {
        let request = pb::DeleteRangeRequest { key: key.into().into(), ..Default::default() };
        self.client.kv.clone().delete_range(request).await?;
        Ok(())
    }

    async fn compact(&self) -> Result<()> {
        let request = pb::CompactionRequest { revision: self.revision().await?, physical: true };
        self.client.kv.clone().compact(request).await?;
        Ok(())
    }
}

/// Our server, and etcd if it is installed.
fn both() -> impl Iterator<Item = Program> {
    [Program::ours()].into_iter().chain(Program::etcd_or_skip())
}
