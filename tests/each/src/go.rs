//! Reads a list of Go tests, and judges their output.

use anyhow::{Result, bail};

use crate::test::{Test, Verdict};

/// One test for each line. The line's command gets the flags of Go's test programs as further arguments.
pub fn list(lines: &[String]) -> Result<Vec<Test>> {
    lines.iter().map(|line| parse(line)).collect()
}

fn parse(line: &str) -> Result<Test> {
    let [group, pattern, command] = line.splitn(3, '\t').collect::<Vec<_>>()[..] else {
        bail!("this line lacks a group, a pattern or a command: {line}");
    };
    let script = format!("{command} \"$@\"");
    Ok(Test {
        name: format!("{group} {pattern}"),
        command: ["bash", "-c", &script, group, "-test.v", "-test.run", pattern].map(str::to_owned).into(),
        directory: None,
        variables: Vec::new(),
        is_ignored: false,
        judge,
    })
}

fn judge(test: &Test, output: &str) -> Verdict {
    let names = |result: &'static str| {
        output.lines().filter_map(move |line| line.trim_start().strip_prefix(result)?.split(' ').next())
    };
    let depth = |name: &str| name.matches('/').count();
    let pattern = test.command.last().expect("the pattern is the last argument");
    if let Some(name) = names("--- FAIL: ").next() {
        Verdict::Failed(format!("{name} failed"))
    } else if let Some(name) = names("--- SKIP: ").next() {
        Verdict::Skipped(name.to_owned())
    } else if names("--- PASS: ").any(|name| depth(name) >= depth(pattern)) {
        // Go also passes a test if none of its subtests match. So only results as deep as the pattern count.
        Verdict::Passed
    } else {
        Verdict::Failed("the pattern matches no test".to_owned())
    }
}
