//! Wakes many tasks of a runtime with one system call.
//!
//! Waking a task from another thread costs a system call. So each runtime has a small task, its lane. Another thread
//! gives the wakers of all tasks to the lane, and wakes only the lane. The lane then wakes the tasks on their own
//! thread, without a system call.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};

/// The lane of one runtime. A runtime with several threads may have one for each thread.
#[derive(Default)]
pub struct Lane(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    task: Option<Waker>,
    waiting: Vec<Waker>,
    /// The runtime has ended, and its tasks with it.
    ended: bool,
}

thread_local! {
    static CURRENT: RefCell<Option<(Id, Weak<Lane>)>> = const { RefCell::new(None) };
}

impl Lane {
    /// The lane of the current runtime. None outside of a runtime.
    pub fn current() -> Option<Arc<Self>> {
        let runtime = Handle::try_current().ok()?;
        CURRENT.with_borrow_mut(|current| {
            if let Some((id, lane)) = current
                && *id == runtime.id()
                && let Some(lane) = lane.upgrade()
            {
                return Some(lane);
            }
            let lane = Arc::new(Self::default());
            *current = Some((runtime.id(), Arc::downgrade(&lane)));
            runtime.spawn(Running(lane.clone()).run());
            Some(lane)
        })
    }

    /// Gives wakers to the lane, and wakes the lane once.
    pub fn wake(&self, wakers: &mut Vec<Waker>) {
        let mut inner = self.0.lock();
        if inner.ended {
            wakers.clear();
            return;
        }
        inner.waiting.append(wakers);
        let task = inner.task.take();
        drop(inner);
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// The lane's task. It ends with its runtime.
struct Running(Arc<Lane>);

impl Running {
    async fn run(self) {
        let mut wakers = Vec::new();
        poll_fn(|context| {
            {
                let mut inner = self.0.0.lock();
                std::mem::swap(&mut wakers, &mut inner.waiting);
                inner.task = Some(context.waker().clone());
            }
            wakers.drain(..).for_each(Waker::wake);
            Poll::<()>::Pending
        })
        .await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut inner = self.0.0.lock();
        inner.ended = true;
        let waiting = std::mem::take(&mut inner.waiting);
        drop(inner);
        drop(waiting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_of_a_runtime_are_woken_from_outside() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let lane = Lane::current().unwrap();
            assert!(Arc::ptr_eq(&lane, &Lane::current().unwrap()));
            let ready = Arc::new(Mutex::new((false, None::<Waker>)));
            let other = {
                let lane = lane.clone();
                let ready = ready.clone();
                std::thread::spawn(move || {
                    loop {
                        let mut ready = ready.lock();
                        if let Some(waker) = ready.1.take() {
                            ready.0 = true;
                            lane.wake(&mut vec![waker]);
                            return;
                        }
                        drop(ready);
                        std::thread::yield_now();
                    }
                })
            };
            poll_fn(|context| {
                let mut ready = ready.lock();
                if ready.0 {
                    return Poll::Ready(());
                }
                ready.1 = Some(context.waker().clone());
                Poll::Pending
            })
            .await;
            other.join().unwrap();
        });
    }

    #[test]
    fn a_thread_that_runs_another_runtime_gets_another_lane() {
        let lane = || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async { Lane::current().unwrap() })
        };
        let first = lane();
        let second = lane();
        assert!(!Arc::ptr_eq(&first, &second));
        first.wake(&mut vec![Waker::noop().clone()]);
        assert!(first.0.lock().waiting.is_empty());
        assert!(Lane::current().is_none());
    }
}
