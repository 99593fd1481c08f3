//! Lines that wait for a reader, such as that of a pipe. Only the queue's own thread waits with them.
//!
//! A full queue drops its oldest lines. So the last line before a fault is never dropped for an earlier one.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// The bytes of lines that may wait.
const BYTES_MAX: usize = 4 << 20;
/// A process that ends waits this long for a slow reader to take all lines …
const ALL_LINES_TIME: Duration = Duration::from_secs(1);
/// … and this long for it to take the last ones.
const LAST_LINES_TIME: Duration = Duration::from_secs(3);
/// The number of these last lines.
const LAST_LINES: u64 = 16;

/// A formatted line.
pub struct Queued {
    /// The level, as zap writes it.
    pub level: &'static str,
    /// The line, with its newline.
    pub text: String,
}

/// The lines for one output. Its thread ends after the last line.
pub struct Queue(Arc<Shared>);

#[derive(Default)]
struct Shared {
    lines: Mutex<Lines>,
    /// Notified when a line was added, or the queue was dropped.
    added: Condvar,
    /// Notified when a line was written.
    written: Condvar,
}

#[derive(Default)]
struct Lines {
    waiting: VecDeque<Queued>,
    bytes: usize,
    /// The number of lines that have left `waiting`.
    taken: u64,
    /// The value of `taken` after the last line that was written.
    finished: u64,
    /// The number of dropped lines that no line has reported yet.
    dropped: u64,
    /// When the current write began.
    writing_since: Option<Instant>,
    is_closed: bool,
}

impl Queue {
    /// Starts the thread. It calls `write` for each line, with the number of lines that were dropped just before it.
    ///
    /// # Errors
    /// If the system refuses the thread.
    pub fn start(mut write: impl FnMut(&Queued, u64) + Send + 'static) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let queue = Self(Arc::clone(&shared));
        std::thread::Builder::new().name("log-output".into()).spawn(move || {
            let mut lines = shared.lines.lock();
            while !(lines.is_closed && lines.waiting.is_empty()) {
                let Some(line) = lines.take() else {
                    shared.added.wait(&mut lines);
                    continue;
                };
                let taken = lines.taken;
                let dropped = std::mem::take(&mut lines.dropped);
                lines.writing_since = Some(Instant::now());
                parking_lot::MutexGuard::unlocked(&mut lines, || write(&line, dropped));
                lines.writing_since = None;
                lines.finished = taken;
                shared.written.notify_all();
            }
        })?;
        Ok(queue)
    }

    /// Adds a line, and returns at once.
    pub fn push(&self, line: Queued) {
        let mut lines = self.0.lines.lock();
        while lines.bytes + line.text.len() > BYTES_MAX && !lines.waiting.is_empty() {
            lines.drop_oldest();
        }
        lines.bytes += line.text.len();
        lines.waiting.push_back(line);
        self.0.added.notify_one();
    }

    /// Waits a limited time until the present lines are written. The time for which the reader has hung already counts.
    pub fn flush(&self) {
        let mut lines = self.0.lines.lock();
        let end = lines.taken + lines.waiting.len() as u64;
        let began = lines.writing_since.unwrap_or_else(Instant::now);
        let is_behind = |lines: &mut Lines| lines.finished < end;
        self.0.written.wait_while_until(&mut lines, is_behind, began + ALL_LINES_TIME);
        while lines.taken + LAST_LINES < end {
            lines.drop_oldest();
        }
        self.0.written.wait_while_until(&mut lines, is_behind, began + LAST_LINES_TIME);
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.0.lines.lock().is_closed = true;
        self.0.added.notify_one();
    }
}

impl Lines {
    fn take(&mut self) -> Option<Queued> {
        let line = self.waiting.pop_front()?;
        self.bytes -= line.text.len();
        self.taken += 1;
        Some(line)
    }

    fn drop_oldest(&mut self) {
        self.dropped += u64::from(self.take().is_some());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, sync_channel};

    use super::*;

    /// A queue with this many numbered lines of 1 KiB, and its reader. The reader gets each number with the count of dropped lines.
    fn filled(count: u64) -> (Queue, Receiver<(u64, u64)>) {
        let (sender, reader) = sync_channel(0);
        let write =
            move |line: &Queued, dropped| _ = sender.send((line.text.trim().parse().unwrap(), dropped));
        let queue = Queue::start(write).unwrap();
        for number in 0..count {
            queue.push(Queued { level: "info", text: format!("{number:1024}") });
        }
        (queue, reader)
    }

    /// Reads up to the line `count - 1`, and checks that each gap is reported. Returns the number of lines that arrived.
    fn read(reader: &Receiver<(u64, u64)>, count: u64) -> u64 {
        let mut next = 0;
        let mut arrived = 0;
        while next < count {
            let (number, dropped) = reader.recv().unwrap();
            assert_eq!(number, next + dropped);
            next = number + 1;
            arrived += 1;
        }
        arrived
    }

    #[test]
    fn a_full_queue_drops_its_oldest_lines_and_counts_them() {
        let room = (BYTES_MAX / 1024) as u64;
        let (_queue, reader) = filled(2 * room);
        assert!((room..=room + 1).contains(&read(&reader, 2 * room)));
    }

    #[test]
    fn a_flush_ends_without_a_reader_and_keeps_the_last_lines() {
        let (queue, reader) = filled(1000);
        queue.flush();
        assert!((LAST_LINES..=LAST_LINES + 1).contains(&read(&reader, 1000)));
    }
}
