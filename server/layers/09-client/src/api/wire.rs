//! The bytes of a call: messages, bodies, frames and trailers.

pub mod body;
pub mod deadline;
pub mod dialect;
pub mod frames;
pub mod message;
pub mod request_body;
