//! The integration tests of etcdctl. They are one program, because each program takes seconds to link.

mod advice;
mod guides;
mod inside;
mod parity;
#[path = "../../utl/tests/it/offline/sample.rs"]
mod sample;
mod trouble;
