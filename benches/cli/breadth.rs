//! Runs the benchmark of breadth, and the guard of growth that uses its cases.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};
use benches::backup::Side;
use benches::breadth::{Case, Row, Seed, Table, cases};
use benches::growth::Growth;
use tests::Program;

use crate::args::Args;
use crate::scenarios::tools_of;

/// Prints the table of breadth. Fails if a case has failed, but not for a missed goal.
pub async fn compare(etcd: Program, args: &Args) -> Result<()> {
    let sides = [tools_of(Program::ours())?, tools_of(etcd)?];
    let selected = select(cases(), args)?;
    let seed = announce_seed(args);
    let mut table = Table::default();
    for case in selected {
        let began = Instant::now();
        match Row::measure(&sides, case, &seed, args.pairs).await {
            Ok(row) => {
                eprintln!("{:5.1} s {row}", began.elapsed().as_secs_f64());
                table.rows.push(row);
            }
            Err(error) => {
                eprintln!("{case}: {error:#}");
                table.failed.push(case);
            }
        }
    }
    print!("{table}");
    ensure!(table.failed.is_empty(), "{} cases have failed", table.failed.len());
    Ok(())
}

/// Measures how the cost of each operation grows. Fails if a cost grows faster than the result.
pub async fn guard_growth(args: &Args) -> Result<()> {
    // The plain cases run no tool.
    let side = Side { server: Program::ours(), etcdctl: PathBuf::new(), etcdutl: PathBuf::new() };
    let selected = select(cases().filter(Case::is_plain), args)?;
    let all = selected.len();
    let seed = announce_seed(args);
    println!("{}", Growth::HEAD);
    let mut too_fast = 0;
    for case in selected {
        let growth = Growth::measure(&side, case, &seed).await?;
        println!("{growth}");
        too_fast += usize::from(growth.is_too_fast());
    }
    ensure!(too_fast == 0, "{too_fast} of {all} operations grow faster than their result");
    println!("\nNone of {all} operations grows faster than its result.");
    Ok(())
}

fn select(cases: impl Iterator<Item = Case>, args: &Args) -> Result<Vec<Case>> {
    let selected: Vec<Case> = cases.filter(|case| args.selects(&case.to_string())).collect();
    ensure!(!selected.is_empty(), "--only selects no case");
    Ok(selected)
}

fn announce_seed(args: &Args) -> Seed {
    let number = seeds::first();
    println!("`SEED={number}`, scale {}\n", args.scale);
    Seed::new(number, args.scale)
}
