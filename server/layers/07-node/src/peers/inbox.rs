//! Passes the requests of the background check from the peer port to its task (`data_check.rs`).

use std::sync::OnceLock;

use base::error::Unavailable;
use proto::data_check::{Piece, Request};
use tokio::sync::{mpsc, oneshot};

use crate::{Failure, Invalid, Node};

/// A request, and the channel for its response.
pub type Call = (Request, oneshot::Sender<Result<Piece, Failure>>);

/// The requests for the task of the background check.
#[derive(Default)]
pub struct Inbox(OnceLock<mpsc::Sender<Call>>);

impl Inbox {
    /// Returns the receiver of all requests from now on. Only the first receiver gets any.
    pub fn open(&self) -> mpsc::Receiver<Call> {
        // The leader sends one request at a time. If one still waits, the next one is refused.
        let (sender, receiver) = mpsc::channel(1);
        self.0.get_or_init(|| sender);
        receiver
    }

    /// Passes a request to the task, and waits for its response.
    pub(crate) async fn ask(&self, request: Request) -> Result<Piece, Failure> {
        let task = self.0.get().ok_or(Invalid::NotImplemented("the check of the data"))?;
        let (respond, response) = oneshot::channel();
        task.try_send((request, respond)).map_err(|_| Unavailable::TooManyRequests)?;
        response.await.map_err(|_| Unavailable::Stopped)?
    }
}

impl Node {
    /// The requests for the task of the background check.
    pub fn data_check_inbox(&self) -> &Inbox {
        &self.shared.data_check_inbox
    }
}
