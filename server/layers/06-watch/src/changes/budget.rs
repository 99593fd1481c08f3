//! The memory of all events that wait for their clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// Counts the bytes in all queues of a hub, and those that are [`Reserved`] for later responses.
pub struct Budget {
    used: AtomicUsize,
    /// The part of `used` that is reserved.
    reserved: AtomicUsize,
    bytes_max: usize,
}

/// Memory that counts until this value is dropped.
pub struct Reserved {
    budget: Arc<Budget>,
    bytes: usize,
}

/// Bytes that count until their last user has dropped them.
struct Counted {
    bytes: Bytes,
    _memory: Reserved,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), reserved: AtomicUsize::new(0), bytes_max })
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub fn free(&self) -> usize {
        self.bytes_max.saturating_sub(self.used())
    }

    pub fn is_full(&self) -> bool {
        self.free() == 0
    }

    /// True at twice the limit. Each queue accepts one response of any size, so many streams can get there.
    pub fn is_overdrawn(&self) -> bool {
        self.used() / 2 >= self.bytes_max
    }

    /// False if the reserved memory alone reaches the limit, or the budget is overdrawn.
    pub fn may_reserve(&self) -> bool {
        self.reserved.load(Ordering::Relaxed) < self.bytes_max && !self.is_overdrawn()
    }

    pub fn add(&self, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn remove(&self, bytes: usize) {
        let used = self.used.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(used >= bytes, "only memory that was counted is given back");
    }

    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Reserved {
        let mut reserved = Reserved { budget: Arc::clone(self), bytes: 0 };
        reserved.grow(bytes);
        reserved
    }

    /// The same bytes, which count once, however many watchers share them.
    pub fn count(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        let memory = self.reserve(bytes.len());
        Bytes::from_owner(Counted { bytes, _memory: memory })
    }
}

impl Reserved {
    pub fn grow(&mut self, bytes: usize) {
        self.budget.add(bytes);
        self.budget.reserved.fetch_add(bytes, Ordering::Relaxed);
        self.bytes += bytes;
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.budget.remove(self.bytes);
        self.budget.reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
