//! The signals that stop a member.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use anyhow::Context;
use base::shutdown::CRASHED;
use signal_hook::consts::{SIGQUIT, SIGXFSZ};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::end::End;

/// While this is true, a signal ends process 1 at once: before the member runs, nothing has to stop in order.
static STARTING: AtomicBool = AtomicBool::new(true);

/// The signals that stop a member in order.
///
/// The kernel does not end process 1 by a signal without a handler. So process 1 also handles SIGHUP and SIGQUIT, with
/// which some containers are stopped. In other processes SIGHUP keeps its action: for example, `nohup` makes a
/// process ignore it.
fn stop_signals() -> &'static [SignalKind] {
    const SIGNALS: [SignalKind; 4] =
        [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
    if std::process::id() == 1 { &SIGNALS } else { &SIGNALS[..2] }
}

/// Lets signals end process 1 until a member handles them. The kernel does so for every other process.
///
/// As in a Go program, SIGQUIT and a limit for the size of files leave no core file: the first ends the process with a
/// status, and the second fails the write.
///
/// # Errors
/// When the system refuses a signal handler.
pub fn exit_on_early_signals() -> anyhow::Result<()> {
    static ALWAYS: AtomicBool = AtomicBool::new(true);
    signal_hook::flag::register(SIGXFSZ, &ALWAYS).context("signals")?;
    if std::process::id() != 1 {
        signal_hook::flag::register_conditional_shutdown(SIGQUIT, CRASHED, &ALWAYS).context("signals")?;
        return Ok(());
    }
    for kind in stop_signals() {
        signal_hook::flag::register_conditional_shutdown(kind.as_raw_value(), 0, &STARTING)
            .context("signals of process 1")?;
    }
    Ok(())
}

/// The handlers of the signals that stop a member.
pub(super) struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    pub(super) fn new() -> anyhow::Result<Signals> {
        let listen = |kind: &SignalKind| Ok((*kind, signal(*kind)?));
        let signals = stop_signals().iter().map(listen).collect::<io::Result<_>>().context("signals")?;
        STARTING.store(false, Ordering::SeqCst);
        Ok(Signals(signals))
    }

    /// Waits for the next signal.
    pub(super) async fn next(&mut self) -> End {
        std::future::poll_fn(|context| {
            let mut signals = self.0.iter_mut();
            let received =
                signals.find_map(|(kind, signal)| signal.poll_recv(context).is_ready().then_some(*kind));
            received.map_or(Poll::Pending, |kind| Poll::Ready(End::Signal(kind.as_raw_value())))
        })
        .await
    }
}
