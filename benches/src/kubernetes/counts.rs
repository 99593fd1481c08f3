//! Counts of the members' work. Unlike times, they hold on a noisy host.

use std::process::Command;

use anyhow::{Context, Result};
use tests::Cluster;

use crate::process::{pid, wake_ups};

/// The counts of all members since their start.
#[derive(Clone, Copy)]
pub struct Counts {
    wake_ups: u64,
    /// TCP segments with data. On the loopback interface, that is one for each send of up to 64 KB.
    peer_sends: u64,
    client_sends: u64,
}

impl Counts {
    pub fn of(cluster: &Cluster) -> Result<Self> {
        let mut counts = Self { wake_ups: 0, peer_sends: 0, client_sends: 0 };
        for member in (0..cluster.len()).map(|at| &cluster[at]) {
            counts.wake_ups += wake_ups(pid(member)?)?;
            counts.peer_sends += segments(member.peer_port(), &["data_segs_out:", "data_segs_in:"])?;
            counts.client_sends += segments(member.client_port(), &["data_segs_out:"])?;
        }
        Ok(counts)
    }

    /// The counts since `before`, each divided by `number`.
    pub fn since(self, before: Self, number: f64) -> [(&'static str, f64); 3] {
        let each = |count: fn(Self) -> u64| count(self).saturating_sub(count(before)) as f64 / number;
        [
            ("wake-ups of threads", each(|counts| counts.wake_ups)),
            ("sends to peers", each(|counts| counts.peer_sends)),
            ("sends to clients", each(|counts| counts.client_sends)),
        ]
    }
}

/// The sum of these fields, over the open connections that a port has accepted.
fn segments(port: u16, fields: &[&str]) -> Result<u64> {
    let output =
        Command::new("ss").args(["-tinH", &format!("sport = :{port}")]).output().context("run ss")?;
    let text = String::from_utf8(output.stdout)?;
    let value = |word: &str| fields.iter().find_map(|field| word.strip_prefix(field))?.parse::<u64>().ok();
    Ok(text.split_whitespace().filter_map(value).sum())
}
