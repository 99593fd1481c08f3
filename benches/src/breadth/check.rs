//! Checks the answers of operations.

use std::fmt::Display;

use anyhow::{Result, ensure};

/// Fails unless an answer has the expected number of these things.
pub(super) fn expect(things: &str, found: impl TryInto<u64> + Copy + Display, expected: u64) -> Result<()> {
    ensure!(found.try_into().is_ok_and(|found| found == expected), "{found} {things} instead of {expected}");
    Ok(())
}

/// Fails unless an answer contains a text. Searches from the end, where a long answer proves that it is complete.
pub(super) fn expect_text(answer: &[u8], text: impl AsRef<[u8]>) -> Result<()> {
    let text = text.as_ref();
    let is_found = answer.windows(text.len()).rev().any(|window| window == text);
    let end = &answer[answer.len().saturating_sub(200)..];
    ensure!(is_found, "no `{}` in the answer, which ends with `{}`", text.escape_ascii(), end.escape_ascii());
    Ok(())
}

/// Fails if an answer is too short to contain this many values of this length.
pub(super) fn expect_values(answer_len: usize, values: u64, value_len: usize) -> Result<()> {
    ensure!(answer_len >= values as usize * value_len, "{answer_len} bytes cannot contain {values} values");
    Ok(())
}
