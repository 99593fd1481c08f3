//! The integration tests of the object stores. They are one program, because each program takes seconds to link.

mod buckets;
mod directory;
