//! Futures that one task polls together.
//!
//! Another thread may complete the futures of many requests at once. If each of them had its own task, the other thread
//! would wake this one for each request, and each time this costs a system call. Here only the first one wakes the
//! task. The others are only added to a list.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use slab::Slab;
use tokio::task::yield_now;

/// The list of woken futures. Each future has a number.
#[derive(Default)]
pub struct Ready {
    shared: Arc<Mutex<Woken>>,
    wakers: Vec<(Arc<Mark>, Waker)>,
}

#[derive(Default)]
struct Woken {
    numbers: Vec<usize>,
    /// The task, while it waits.
    task: Option<Waker>,
}

struct Mark {
    number: usize,
    /// Whether the number is in the list.
    is_woken: AtomicBool,
    shared: Arc<Mutex<Woken>>,
}

impl Wake for Mark {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        let task = {
            let mut woken = self.shared.lock();
            woken.numbers.push(self.number);
            woken.task.take()
        };
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl Ready {
    /// The waker of the future with this number. Numbers should be small.
    pub fn waker(&mut self, number: usize) -> &Waker {
        while self.wakers.len() <= number {
            let shared = Arc::clone(&self.shared);
            let mark = Arc::new(Mark { number: self.wakers.len(), is_woken: AtomicBool::new(false), shared });
            self.wakers.push((Arc::clone(&mark), Waker::from(mark)));
        }
        &self.wakers[number].1
    }

    /// Moves the numbers of all woken futures to `numbers`, which must be empty. The caller must poll these futures. Some
    /// of them may have ended meanwhile.
    pub fn take(&mut self, numbers: &mut Vec<usize>) {
        std::mem::swap(&mut self.shared.lock().numbers, numbers);
        for number in numbers {
            self.wakers[*number].0.is_woken.swap(false, Ordering::AcqRel);
        }
    }

    /// Lets the next wake-up also wake this task. Returns false if a future is woken already.
    pub fn wait(&self, task: &Waker) -> bool {
        let mut woken = self.shared.lock();
        if !woken.numbers.is_empty() {
            return false;
        }
        if !woken.task.as_ref().is_some_and(|known| known.will_wake(task)) {
            woken.task = Some(task.clone());
        }
        true
    }
}

/// Futures without a result, polled by one task.
pub struct Group<F> {
    futures: Slab<Pin<Box<F>>>,
    ready: Ready,
    woken: Vec<usize>,
}

impl<F> Default for Group<F> {
    fn default() -> Self {
        Self { futures: Slab::new(), ready: Ready::default(), woken: Vec::new() }
    }
}

impl<F: Future<Output = ()>> Group<F> {
    /// Adds a future.
    pub fn add(&mut self, future: F) {
        let number = self.futures.insert(Box::pin(future));
        self.ready.waker(number).wake_by_ref();
    }

    /// Polls the woken futures. Ready when all futures have ended.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.ready.take(&mut self.woken);
        for number in self.woken.drain(..) {
            let Some(future) = self.futures.get_mut(number) else { continue };
            if future.as_mut().poll(&mut Context::from_waker(self.ready.waker(number))).is_ready() {
                drop(self.futures.remove(number));
            }
        }
        if self.futures.is_empty() {
            return Poll::Ready(());
        }
        if !self.ready.wait(context.waker()) {
            // Wakes the task after the runtime has looked for further input. `wake_by_ref` would poll it again at once.
            return pin!(yield_now()).poll(context);
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::oneshot;

    use super::*;

    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn many_completed_futures_wake_the_task_once() {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..100).map(|_| oneshot::channel::<()>()).unzip();
        let mut group = Group::default();
        for receiver in receivers {
            group.add(async { drop(receiver.await) });
        }
        let count = Arc::new(Count(AtomicUsize::new(0)));
        let waker = Waker::from(Arc::clone(&count));
        let mut context = Context::from_waker(&waker);
        assert!(group.poll(&mut context).is_pending());
        for sender in senders {
            sender.send(()).unwrap();
        }
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
        assert!(group.poll(&mut context).is_ready());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wake_up_is_lost() {
        let mut group = Group::default();
        for _ in 0..200 {
            let mut there = Vec::new();
            let mut back = Vec::new();
            for _ in 0..50 {
                let (sender, receiver) = oneshot::channel();
                there.push(sender);
                back.push(receiver);
            }
            tokio::spawn(async move {
                for sender in there {
                    sender.send(()).ok();
                    tokio::task::yield_now().await;
                }
            });
            group.add(async move {
                for receiver in back {
                    receiver.await.unwrap();
                }
            });
        }
        poll_fn(|context| group.poll(context)).await;
    }
}
