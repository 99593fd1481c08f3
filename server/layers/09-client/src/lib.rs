//! The client port: connections, the gRPC API, the same API as JSON, the page for browsers, and the findings as metrics.

pub mod api;
pub mod examination;
pub mod json;
mod logins;
pub mod serve;
pub mod ui;
