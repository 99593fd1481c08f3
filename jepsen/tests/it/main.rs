//! The integration tests of the fault harness. They are one program, because each program takes seconds to link.

#[cfg(feature = "faults")]
mod common;
#[cfg(feature = "faults")]
mod disk;
#[cfg(feature = "faults")]
mod faults;
#[cfg(feature = "faults")]
mod firewalls;
mod matrix;
mod porcupine;
mod runs;
#[cfg(feature = "faults")]
mod track_record;
