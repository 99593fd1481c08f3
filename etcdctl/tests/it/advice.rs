//! The advice works: the commands of the guides, of `doctor` and of errors run as they are printed, and end the fault.
//!
//! ```text
//!   guide    reads the chapters and blocks of a guide
//!   hosts    three hosts as directories, installed by the guide, with stand-ins for systemd
//!   drill    the emergencies, with TLS and authentication
//!   examples the README's transcript, and the steps for Patroni
//!   join     `etcdctl member join`, and its slips
//!   restore  `etcdutl restore`, and its slips
//!   save     `snapshot save` with several endpoints
//!   printed  the commands of the doctor and of errors
//!   texts    all commands in guides and messages exist, and none removes data
//! ```

mod drill;
mod examples;
mod guide;
mod hosts;
mod join;
mod printed;
mod restore;
mod save;
mod texts;
