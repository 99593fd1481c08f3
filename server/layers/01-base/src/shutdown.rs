//! How a member stops: on request, or after a fault.

use std::fmt::Display;
use std::sync::OnceLock;

use state::error::is_full_disk;
use tokio::sync::watch;

/// The exit status after a fault or a panic. etcd has it after a panic too.
pub const CRASHED: i32 = 2;

/// Advice for a member that cannot trust its files. It has their paths.
static IF_DAMAGED: OnceLock<String> = OnceLock::new();

/// Writes the log lines that still wait for their reader.
static LOG_FLUSH: OnceLock<fn()> = OnceLock::new();

/// Sets the function that runs between the last line of a fault and the end of the process.
pub fn set_log_flush(flush: fn()) {
    LOG_FLUSH.get_or_init(|| flush);
}

fn flush_log() {
    LOG_FLUSH.get().into_iter().for_each(|flush| flush());
}

/// Sets the result of [`if_damaged`].
pub fn set_advice(places: &datadir::Places) {
    IF_DAMAGED.get_or_init(|| places.if_damaged());
}

/// Advice for a member that cannot trust its files.
pub fn if_damaged() -> &'static str {
    IF_DAMAGED.get().map_or("keep the data directory", String::as_str)
}

/// Returns once the member is told to stop.
pub async fn stopped(stop: &mut watch::Receiver<bool>) {
    if stop.wait_for(|stop| *stop).await.is_err() {
        tracing::debug!("the sender of the stop signal is gone");
    }
}

/// Logs a fault and ends the process: from now on the member could give wrong responses, or lose writes.
pub fn fatal(error: &dyn Display) -> ! {
    let advice = match is_full_disk(error) {
        true => "free disk space, then start the member again",
        false => if_damaged(),
    };
    tracing::error!(%error, "the member stops after a fault; {advice}");
    flush_log();
    #[cfg(feature = "simulation")]
    crate::simulation::end_member(error);
    #[cfg(not(feature = "simulation"))]
    crash()
}

/// Ends the process at once with [`CRASHED`]. An abort would leave a core file, with stored values and keys in it.
pub fn crash() -> ! {
    // `exit` would destroy RocksDB's static objects while its threads run.
    signal_hook::low_level::exit(CRASHED)
}

/// Ends the process, because the member cannot follow its cluster of etcd. All acknowledged entries are on disk.
pub fn stop_following(reason: &dyn Display) -> ! {
    tracing::error!(
        error = format!("{reason:#}"),
        "this member stops following etcd; {}",
        datadir::IF_NOT_FOLLOWING
    );
    exit_for(reason)
}

/// Ends the process, because the member has lost data that it had acknowledged. That is a decision, and no crash.
pub fn refuse_to_go_on(reason: &dyn Display) -> ! {
    tracing::error!(error = %reason, "the member stops");
    exit_for(reason)
}

#[cfg_attr(not(feature = "simulation"), expect(unused_variables, reason = "only the simulation needs it"))]
fn exit_for(reason: &dyn Display) -> ! {
    flush_log();
    #[cfg(feature = "simulation")]
    crate::simulation::end_member(&format!("{reason:#}"));
    // `exit` would destroy RocksDB's static objects while its threads run.
    #[cfg(not(feature = "simulation"))]
    signal_hook::low_level::exit(1)
}
