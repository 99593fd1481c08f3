//! The integration tests of etcdutl. They are one program, because each program takes seconds to link.

mod offline;
mod parity;
mod pki;
