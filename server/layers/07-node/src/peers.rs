//! Requests between members.

pub mod calls;
pub(super) mod history;
pub mod inbox;
pub mod port;
pub mod service;
