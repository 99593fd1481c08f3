//! `side-by-side`: runs the same load on our server and on etcd in turns, with one member or a cluster.

mod args;
mod breadth;
mod full_load;
mod scenarios;

use anyhow::{Context, Result};
use benches::cases::Data;
use benches::kubernetes::{self, Plan};
use clap::Parser;
use tests::Program;

use self::args::Args;
use self::scenarios::{archives, backups, compactions, drills, failovers, stresses, uptimes};

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    if args.growth {
        return breadth::guard_growth(&args).await;
    }
    if args.archive {
        return archives(&args).await;
    }
    let data = Data { keys: args.keys, value: args.value, shuffled: args.shuffled };
    let etcd = Program::etcd().context("REAL_ETCD_BIN names no etcd to compare with")?;
    if args.breadth {
        return breadth::compare(etcd, &args).await;
    }
    if let Some(nodes) = args.kubernetes {
        let plan = Plan {
            nodes: nodes.get(),
            scale: args.scale,
            turn: std::time::Duration::from_secs(args.seconds),
            pairs: args.pairs,
            prev_kv: !args.no_prev_kv,
            idle: args.idle,
        };
        return kubernetes::run(args.servers(etcd)?.map(|(name, program)| (name, args.shape(program))), plan)
            .await;
    }
    if args.database_file {
        println!("{}", benches::database_file::cost_of_puts(&etcd, data, args.pairs, args.scale).await?);
        return Ok(());
    }
    if let Some(minutes) = args.uptime {
        return uptimes(etcd, minutes, &args).await;
    }
    if let Some(megabytes) = args.repair {
        return benches::repair::run(megabytes).await;
    }
    if let Some(megabytes) = args.drill {
        return drills(etcd, megabytes, &args).await;
    }
    if let Some(rounds) = args.failover {
        return failovers(etcd, &args, rounds).await;
    }
    if let Some(clients) = args.backup {
        return backups(etcd, data, clients, args.pairs).await;
    }
    if let Some(clients) = args.compaction {
        return compactions(etcd, data, clients, args.pairs).await;
    }
    if let Some(scenario) = args.stress {
        return stresses(etcd, scenario, data, &args).await;
    }
    if args.replace {
        return benches::mixed::replace::run(etcd, args.keys, args.value, args.pairs).await;
    }
    full_load::run(etcd, data, &args).await
}
