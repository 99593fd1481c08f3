//! The steps that all calls share: finding the method, checks, the audit log, metrics and traces.

pub mod audit;
pub mod interceptor;
pub mod method;
pub mod slow;
pub mod timing;
pub mod trace;
pub mod txn_size;
