//! Tests how `etcdctl` handles failures of the member, the connection and the terminal.
//!
//! The members are mocks ([`member`]). The tool is the real program.

mod buckets;
mod connections;
mod member;
mod save;
mod terminal;

use std::process::Output;

const TOOL: &str = env!("CARGO_BIN_EXE_etcdctl");

/// The text of the last line that begins with `Error: `.
fn error(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let line = text.lines().rev().find_map(|line| line.strip_prefix("Error: "));
    line.unwrap_or_else(|| panic!("no error in {text}")).to_owned()
}
