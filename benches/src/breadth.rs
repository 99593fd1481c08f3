//! The benchmark of breadth: the cost of each feature through each interface, on our store and on etcd.
//!
//! An operation has a size. A [`Case`] is an operation with an interface, a kind of values and a memory budget. Each
//! case runs on new members, at its usual size and at ten times that size. The cost is CPU time and the rise of resident
//! memory. Other load on the machine changes these less than it changes the elapsed time.
//!
//! Each operation checks its answer, so a failure cannot look fast.

mod check;
mod draw;
mod http;
mod keys;
mod leases;
mod maintenance;
mod operation;
mod probe;
mod proxy;
mod starts;
mod table;
mod tools;
mod turn;
mod users;
mod watches;

use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;

pub use self::draw::Seed;
pub use self::operation::Case;
use self::operation::Operation;
pub(crate) use self::operation::Yield;
pub(crate) use self::probe::Cost;
use self::probe::Probe;
pub use self::table::{Row, Table};
use self::turn::Turn;
use crate::backup::Side;

/// The second size, as a multiple of the usual one.
pub(crate) const FACTOR: u64 = 10;
/// A case that takes longer than this hangs. A scale above 1 multiplies it.
const CASE_MAX: Duration = Duration::from_mins(4);

/// All cases. Changes of the membership and of the version are missing, because they have no size.
pub fn cases() -> impl Iterator<Item = Case> {
    let operations = [
        keys::operations(),
        watches::operations(),
        leases::operations(),
        maintenance::operations(),
        users::operations(),
        http::operations(),
        tools::operations(),
        starts::operations(),
    ];
    operations.into_iter().flatten().flat_map(Operation::cases)
}

/// The costs of a case on one store.
#[derive(Clone, Copy)]
pub(crate) struct Costs {
    pub(crate) usual: Cost,
    /// At [`FACTOR`] times the usual size.
    pub(crate) larger: Cost,
}

impl Costs {
    /// At each size, the turn with the median CPU time.
    fn median(turns: &[Self]) -> Self {
        let at = |size: fn(&Self) -> Cost| {
            let mut costs = Vec::from_iter(turns.iter().map(size));
            costs.sort_by(|a, b| a.cpu_s.total_cmp(&b.cpu_s));
            costs[costs.len() / 2]
        };
        Self { usual: at(|turn| turn.usual), larger: at(|turn| turn.larger) }
    }

    /// The CPU time at the larger size, divided by that at the usual size.
    fn growth(&self) -> f64 {
        self.larger.cpu_s / self.usual.cpu_s
    }
}

/// Runs a case on each side at both sizes. The members are prepared at the same time, and measured one at a time.
pub(crate) async fn measure(sides: &[Side], case: Case, seed: &Seed) -> Result<Vec<Costs>> {
    let draw = seed.draw(case);
    let turns = Turn::queue();
    let on_side = async |side| {
        let usual = measure_at(side, case, &draw, draw.size, &turns);
        let larger = measure_at(side, case, &draw, FACTOR * draw.size, &turns);
        let (usual, larger) = tokio::try_join!(usual, larger)?;
        Ok(Costs { usual, larger })
    };
    let all = try_join_all(sides.iter().map(on_side));
    let limit = CASE_MAX.mul_f64(seed.scale.max(1.0));
    tokio::time::timeout(limit, all).await.with_context(|| format!("no end within {limit:?}"))?
}

async fn measure_at(
    side: &Side,
    case: Case,
    draw: &draw::Draw,
    size: u64,
    turns: &turn::Queue,
) -> Result<Cost> {
    let measured = async {
        let turn = Turn::join(turns).await;
        let mut probe = Probe::start(side, case, draw, turn).await?;
        (case.run)(&mut probe, size).await
    };
    measured.await.with_context(|| format!("{}, N = {size}", side.server.path().display()))
}
