//! A test, and the result of one try.

use std::process::Command;

/// One Rust test, or the Go tests that match one pattern.
#[derive(Debug)]
pub struct Test {
    /// The group, such as a package, and the name within it, with a space between them.
    pub name: String,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The working directory, if the test needs one.
    pub directory: Option<String>,
    pub variables: Vec<(&'static str, String)>,
    pub is_ignored: bool,
    /// Judges the output of the program after it has exited with 0.
    pub judge: fn(&Test, &str) -> Verdict,
}

impl Test {
    /// The test leads a session of its own. Linux shares the cores by session, so a test with hundreds of processes
    /// cannot starve another one.
    pub fn command(&self) -> Command {
        let mut command = Command::new("setsid");
        command.args(&self.command).envs(self.variables.iter().cloned());
        if let Some(directory) = &self.directory {
            command.current_dir(directory);
        }
        command
    }
}

/// The result of one try.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    /// Nothing failed, but the test or a part of it did not run, for this reason.
    Skipped(String),
    Failed(String),
}
