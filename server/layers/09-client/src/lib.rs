//! The client port: connections, the gRPC API, the same API as JSON, and the page for browsers.

pub mod api;
pub mod json;
pub mod serve;
pub mod ui;
