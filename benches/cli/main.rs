//! `side-by-side`: runs the same load on our server and on etcd in turns, with one member or a cluster.

mod args;
mod full_load;
mod scenarios;

use anyhow::{Context, Result};
use benches::auth::auth_cost;
use benches::cases::Data;
use benches::comparison::OURS;
use benches::kubernetes::{self, Plan};
use benches::logins::Storm;
use benches::report::table;
use clap::Parser;
use tests::Program;

use self::args::Args;
use self::scenarios::{
    archives, backups, compactions, failovers, growths, joins, soaks, storms, stresses, uptimes,
};

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    for _ in 0..args.busy {
        std::thread::spawn(|| {
            loop {
                std::hint::spin_loop();
            }
        });
    }
    if let Some(minutes) = args.soak {
        return soaks(args.members, minutes).await;
    }
    if args.growth {
        return growths(&args).await;
    }
    let data = Data { keys: args.keys, value: args.value, shuffled: args.shuffled };
    if args.archive && args.kubernetes.is_none() {
        return archives(data, &args).await;
    }
    let etcd = Program::etcd().context("REAL_ETCD_BIN names no etcd to compare with")?;
    if let Some(nodes) = args.kubernetes {
        let Args { scale, pairs, replicas, snapshot, archive, idle, system_calls, .. } = args;
        let turn = std::time::Duration::from_secs(args.seconds);
        let prev_kv = !args.no_prev_kv;
        let lists = !args.no_lists;
        let plan = Plan {
            nodes: nodes.get(),
            scale,
            turn,
            pairs,
            prev_kv,
            lists,
            snapshot,
            archive,
            replicas,
            idle,
            system_calls,
        };
        return kubernetes::run(args.servers(etcd)?.map(|(name, program)| (name, args.shape(program))), plan)
            .await;
    }
    if let Some(minutes) = args.uptime {
        return uptimes(etcd, minutes, &args).await;
    }
    if let Some(megabytes) = args.repair {
        return benches::repair::run(megabytes).await;
    }
    if let Some(rounds) = args.failover {
        return failovers(etcd, args.members, rounds).await;
    }
    if let Some(clients) = args.join {
        return joins(etcd, args.members, data, clients).await;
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
    if args.auth {
        let sides = [(OURS, Program::ours()), ("etcd", etcd)];
        let outcomes = auth_cost(&sides, args.pairs, args.scale).await?;
        println!("{}", table(&outcomes, "with / without authentication"));
        return Ok(());
    }
    if args.learner {
        return benches::mixed::learner::run(etcd, args.keys, args.value, args.pairs).await;
    }
    if args.replace {
        return benches::mixed::replace::run(etcd, args.keys, args.value, args.pairs).await;
    }
    if let Some(per_second) = args.logins {
        let storm = Storm { per_second, cost: args.bcrypt_cost, clients: 10 };
        return storms(etcd, storm, args.pairs).await;
    }
    full_load::run(etcd, data, &args).await
}
