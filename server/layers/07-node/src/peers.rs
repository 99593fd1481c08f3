//! Requests between members.

pub mod calls;
pub(super) mod contradiction;
pub mod inbox;
pub mod port;
pub mod service;
