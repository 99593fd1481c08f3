//! The open requests of a follower for the read index, in etcd's protocol.
//!
//! The answer to a request also serves all earlier ones: their reads had begun before that request was sent.

use std::collections::VecDeque;

use tokio::sync::mpsc;

/// Receives a read index.
type Waiter = mpsc::Sender<u64>;

/// The requests with their ids, the oldest first.
pub struct OpenReads {
    requests: VecDeque<(u64, Waiter)>,
    next_id: u64,
}

impl OpenReads {
    pub fn new(first_id: u64) -> Self {
        Self { requests: VecDeque::new(), next_id: first_id }
    }

    /// Adds a request before it is sent, and returns its id.
    pub fn open(&mut self, waiter: Waiter) -> u64 {
        self.requests.retain(|(_, waiter)| !waiter.is_closed());
        let id = self.next_id;
        self.next_id = id.wrapping_add(1);
        self.requests.push_back((id, waiter));
        id
    }

    /// Gives the index to this request and to all earlier ones. Ignores an unknown id, which may be that of an earlier process.
    pub fn answer(&mut self, id: u64, index: u64) {
        let Some(at) = self.requests.iter().position(|(open, _)| *open == id) else { return };
        for (_, waiter) in self.requests.drain(..=at) {
            waiter.try_send(index).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_serves_earlier_reads_but_no_later_one() {
        let mut reads = OpenReads::new(u64::MAX - 1);
        let [(_, first), (id, second), (_, third)] = [(); 3].map(|()| {
            let (waiter, answers) = mpsc::channel(1);
            (reads.open(waiter), answers)
        });
        reads.answer(9, 5);
        reads.answer(id, 7);
        let answers = [first, second, third].map(|mut answers| answers.try_recv().ok());
        assert_eq!(answers, [Some(7), Some(7), None]);
    }
}
