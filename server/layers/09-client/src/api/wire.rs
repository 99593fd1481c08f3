//! The bytes of a call: messages, bodies, statuses, frames and trailers.

pub mod body;
pub mod deadline;
pub mod dialect;
pub mod frames;
pub mod message;
pub mod request_body;
pub mod status;
