//! Finds the tests in the programs that cargo has built, and judges their output.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::test::{Test, Verdict};

/// The tests of all test programs in cargo's messages. With `ignored`, only the ignored ones, which then run.
pub fn list(messages: &[String], ignored: bool) -> Result<Vec<Test>> {
    let messages: Vec<Value> =
        messages.iter().map(|line| serde_json::from_str(line)).collect::<Result<_, _>>()?;
    ensure!(messages.last().is_some_and(|last| last["success"] == true), "cargo could not build the tests");
    let mut programs: Vec<Program<'_>> = messages.iter().filter_map(Program::parse).collect();
    // Integration tests take longest, so they begin first. The order must not depend on the order of the build.
    programs.sort_by_key(|program| (program.target.is_none(), program.package != "tests", program.group()));

    let mut tests = Vec::new();
    for program in programs {
        let marked = program.names(&["--ignored"])?;
        let names = if ignored { marked.clone() } else { program.names(&[])? };
        tests.extend(names.iter().map(|name| program.test(name, !ignored && marked.contains(name))));
    }
    Ok(tests)
}

struct Program<'a> {
    path: &'a str,
    package: &'a str,
    /// The name of an integration test. `None` for unit tests.
    target: Option<&'a str>,
    directory: &'a str,
}

impl<'a> Program<'a> {
    fn parse(message: &'a Value) -> Option<Self> {
        message["profile"]["test"].as_bool().filter(|&is_test| is_test)?;
        let directory = Path::new(message["manifest_path"].as_str()?).parent()?;
        // The ID ends with `#NAME@VERSION`, or with `#VERSION` if the folder has the package's name.
        let (_, tail) = message["package_id"].as_str()?.rsplit_once('#')?;
        let package = tail.split_once('@').map(|(name, _)| name).or(directory.file_name()?.to_str())?;
        let target = message["target"]["name"].as_str().filter(|_| message["target"]["kind"][0] == "test");
        Some(Self { path: message["executable"].as_str()?, package, target, directory: directory.to_str()? })
    }

    fn group(&self) -> String {
        self.target.map_or_else(|| self.package.to_owned(), |target| format!("{}/{target}", self.package))
    }

    fn names(&self, flags: &[&str]) -> Result<Vec<String>> {
        let output = Command::new(self.path).args(["--list", "--format=terse"]).args(flags).output();
        let output = output.with_context(|| format!("cannot start {}", self.path))?;
        ensure!(output.status.success(), "{} cannot list its tests: {}", self.path, output.status);
        let text = String::from_utf8(output.stdout)?;
        Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    fn test(&self, name: &str, is_ignored: bool) -> Test {
        Test {
            name: format!("{} {name}", self.group()),
            // Without `--nocapture`, a test that is killed would leave no output.
            command: [self.path, "--exact", name, "--include-ignored", "--nocapture"]
                .map(str::to_owned)
                .into(),
            directory: Some(self.directory.to_owned()),
            variables: vec![
                ("CARGO_MANIFEST_DIR", self.directory.to_owned()),
                ("CARGO_PKG_NAME", self.package.to_owned()),
            ],
            is_ignored,
            judge,
        }
    }
}

/// A test reports a part that it cannot run by a line with `SKIPPED`.
fn judge(_: &Test, output: &str) -> Verdict {
    if !output.contains("test result: ok. 1 passed") {
        return Verdict::Failed("the program ran no test".to_owned());
    }
    match output.lines().find_map(|line| line.split_once("SKIPPED ")) {
        Some((_, reason)) => Verdict::Skipped(reason.to_owned()),
        None => Verdict::Passed,
    }
}
