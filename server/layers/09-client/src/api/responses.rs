//! Builds responses that may be large: their memory, their thread, and their pieces.

pub mod cost;
pub mod parts;
pub mod range_response;
pub mod read_thread;
pub mod size_limit;
pub mod write_response;
