//! The lowest layer: time, errors, threads, and how a member stops.

pub mod clock;
pub mod error;
#[cfg(feature = "testing")]
pub mod golden;
pub mod shutdown;
#[cfg(feature = "simulation")]
pub mod simulation;
pub mod threads;
pub mod ticks;
