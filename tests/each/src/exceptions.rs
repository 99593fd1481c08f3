//! The list of tests that are not run like all others. `tests/exceptions.txt` describes its format.

use anyhow::{Result, bail, ensure};

/// How a test differs from the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// It has a second try.
    Retry,
    /// No other test runs beside it.
    Alone,
    /// A quick run leaves it out.
    Slow,
}

#[derive(Debug)]
pub struct Exceptions(Vec<(Rule, String)>);

impl Exceptions {
    /// Refuses an exception without a reason.
    pub fn parse(text: &str) -> Result<Self> {
        let mut exceptions = Vec::new();
        for paragraph in text.split("\n\n") {
            for line in paragraph.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
                ensure!(paragraph.trim_start().starts_with('#'), "no comment gives the reason for `{line}`");
                exceptions.push(match line.split_once(' ') {
                    Some(("retry", name)) => (Rule::Retry, name.to_owned()),
                    Some(("alone", name)) => (Rule::Alone, name.to_owned()),
                    Some(("slow", name)) => (Rule::Slow, name.to_owned()),
                    _ => bail!("`{line}` does not begin with retry, alone or slow"),
                });
            }
        }
        Ok(Self(exceptions))
    }

    /// Returns true if the list has this rule for exactly this test name.
    pub fn has(&self, rule: Rule, name: &str) -> bool {
        self.0.iter().any(|exception| exception.0 == rule && exception.1 == name)
    }
}
