//! Shared by the property tests: a simple model, a generator of commands, and a state that can crash.

#![allow(dead_code, reason = "each test uses its own part")]

pub mod callers;
pub mod digest;
pub mod generate;
pub mod naive;
pub mod users;
pub mod world;
