//! The integration tests of the archive. They are one program, because each program takes seconds to link.

mod mishaps;
mod plan;
mod restore;
#[path = "../../../state/tests/it/support/mod.rs"]
mod support;
mod sweep;
