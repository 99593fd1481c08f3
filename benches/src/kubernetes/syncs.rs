//! Plain syncs on the members' disk during a turn. No write can be faster, so they show the pauses of the disk.

use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::load::Seen;

const INTERVAL: Duration = Duration::from_millis(20);
const PAGE: [u8; 4096] = [1; _];

/// Writes and syncs a page at fixed times. The latencies count from these times.
pub async fn run(length: Duration) -> Result<Seen> {
    let syncing = move || {
        let file = tempfile::tempfile()?;
        let began = Instant::now();
        let mut latencies_us = Vec::new();
        for at in 0..length.div_duration_f64(INTERVAL) as u32 {
            let due = began + INTERVAL * at;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            file.write_all_at(&PAGE, 0)?;
            file.sync_data()?;
            latencies_us.push(due.elapsed().as_micros() as u32);
        }
        Ok(Seen::of(latencies_us, began.elapsed()))
    };
    tokio::task::spawn_blocking(syncing).await?
}
