//! The integration tests of the state machine. They are one program, because each program takes seconds to link.

mod copy;
mod hash;
mod install;
mod model;
mod past;
mod prefix_quota;
mod range_hash;
mod replay;
mod response_limit;
mod restore;
mod resume;
mod support;
