//! The flags.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use benches::comparison::OURS;
use benches::stress::Scenario;
use clap::Parser;
use clap::builder::ArgPredicate;
use tests::{Program, Shape};

/// Compares our server with etcd under the same load. Programs: `ETCD_BIN` and `REAL_ETCD_BIN`.
#[derive(Debug, Parser)]
pub struct Args {
    /// Turns of each case on each member; with --breadth, only of the cases that nearly miss a goal.
    #[arg(long, default_value_t = 3)]
    pub pairs: usize,
    /// Multiplies the number of requests in a turn; with --kubernetes, the number of objects.
    #[arg(long, default_value_t = 1.0)]
    pub scale: f64,
    /// Keys loaded for the cases that read.
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Bytes of each loaded value.
    #[arg(long, default_value_t = 1024)]
    pub value: usize,
    /// Writes the loaded keys in random order, as a Kubernetes cluster does.
    #[arg(long)]
    pub shuffled: bool,
    /// Only cases whose name contains this.
    #[arg(long)]
    pub only: Option<String>,
    /// Members of each side. With `--kubernetes`, the default is 3.
    #[arg(long, default_value_t = 1, default_value_if("kubernetes", ArgPredicate::IsPresent, "3"))]
    pub members: usize,
    /// Runs the cases with mutual TLS, also between the members.
    #[arg(long)]
    pub tls: bool,
    /// Instead of the cases: the calls of six API servers for this many nodes, with mutual TLS. `--scale` multiplies the
    /// stored objects. `--only ours` or `--only etcd` selects one server.
    #[arg(long, value_name = "NODES")]
    pub kubernetes: Option<NonZeroUsize>,
    /// The length of a turn of `--kubernetes`.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..), requires = "kubernetes")]
    pub seconds: u64,
    /// The watches of `--kubernetes` do not ask for previous values.
    #[arg(long, requires = "kubernetes")]
    pub no_prev_kv: bool,
    /// Each turn of `--kubernetes` is preceded by one without calls.
    #[arg(long, requires = "kubernetes")]
    pub idle: bool,
    /// Instead of the cases: kills the leader this many times, and measures the time until the next write. `--tls`
    /// and `--only` apply.
    #[arg(long)]
    pub failover: Option<usize>,
    /// Instead of the cases: saves and restores the loaded data while this many clients put. Tools: `ETCDCTL_BIN`,
    /// `ETCDUTL_BIN`, `OFFICIAL_ETCDCTL_BIN`, `OFFICIAL_ETCDUTL_BIN`.
    #[arg(long)]
    pub backup: Option<usize>,
    /// Instead of the cases: writes the data twice, compacts and defragments it while this many clients put.
    #[arg(long)]
    pub compaction: Option<usize>,
    /// Instead of the cases: an extreme load on one member, beside a modest client. `--scale` changes its size.
    /// `--only ours` or `--only etcd` selects one server.
    #[arg(long)]
    pub stress: Option<Scenario>,
    /// Instead of the cases: puts on our server with and without an archive.
    #[arg(long, conflicts_with = "kubernetes")]
    pub archive: bool,
    /// Instead of the cases: puts on our server with and without its copy at `member/snap/db`, and on etcd.
    #[arg(long)]
    pub database_file: bool,
    /// Instead of the cases: runs each feature through each interface on both servers, at its usual size and at ten times
    /// that size. Prints the CPU time, the memory and the growth, worst first. `SEED` decides the sizes and keys. `--scale`
    /// multiplies the sizes: with 10, the restore of large values has 1 GB. Tools: as for `--backup`.
    #[arg(long, conflicts_with = "growth")]
    pub breadth: bool,
    /// Instead of the cases: runs the direct gRPC calls of `--breadth` with small values, on our server only. Fails if the
    /// CPU time or the memory of an operation grows faster than its result.
    #[arg(long)]
    pub growth: bool,
    /// Instead of the cases: restarts three members of etcd one at a time, replaces them by ours, and goes back.
    #[arg(long)]
    pub replace: bool,
    /// Instead of the cases: three members keep the same data for this many minutes, with frequent flushes, compactions,
    /// elections and new connections. Fails if our disk, memory or descriptors grow in the second half. `--only ours` or
    /// `--only etcd` selects one server.
    #[arg(long, value_name = "MINUTES")]
    pub uptime: Option<u64>,
    /// Instead of the cases: a new member joins a cluster with this much data. Then it loses a table file, and repairs itself.
    #[arg(long, value_name = "MEGABYTES")]
    pub repair: Option<u64>,
    /// Instead of the cases: three members with this much data go through all maintenance and the usual failures, while clients
    /// write, list and watch. `--only ours` or `--only etcd` selects one server. Tools: as for `--backup`.
    #[arg(long, value_name = "MEGABYTES", value_parser = clap::value_parser!(u64).range(1..))]
    pub drill: Option<u64>,
    /// The drill begins at the step with this text in its name. To end with the restore, begin no later than at "base backup",
    /// or with etcd at "snapshot".
    #[arg(long, value_name = "TEXT", requires = "drill")]
    pub first_step: Option<String>,
    /// The SVG file to write.
    #[arg(long)]
    pub plot: Option<PathBuf>,
}

impl Args {
    pub fn shape(&self, program: Program) -> Shape {
        Shape { tls: self.tls, ..shape(program, self.members) }
    }

    /// Returns false if `--only` excludes this name.
    pub fn selects(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| name.contains(only.as_str()))
    }

    /// The servers that `--only` selects.
    pub fn servers(&self, etcd: Program) -> Result<impl Iterator<Item = (&'static str, Program)>> {
        ensure!(self.selects(OURS) || self.selects("etcd"), "here, --only must be \"ours\" or \"etcd\"");
        Ok([(OURS, Program::ours()), ("etcd", etcd)].into_iter().filter(|(name, _)| self.selects(name)))
    }

    /// Writes the picture, if `--plot` names a file.
    pub fn write_plot(&self, svg: &str) -> Result<()> {
        let Some(path) = &self.plot else { return Ok(()) };
        std::fs::write(path, svg).with_context(|| path.display().to_string())
    }
}

/// The options of a measured cluster, with etcd's default timeouts.
pub fn shape(program: Program, members: usize) -> Shape {
    let mut shape = Shape::new(program, members).without_turn().arg("--quota-backend-bytes=8589934592");
    shape.heartbeat_ms = 100;
    shape.election_ms = 1000;
    shape
}
