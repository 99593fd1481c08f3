//! The words of a command in a script: `put a/1 "two words" --lease=16`.
//!
//! Blanks separate words. Quotes keep the blanks of a word and can write an empty one. `\0` is a zero byte.

use std::collections::VecDeque;

use anyhow::{Context, Result, bail, ensure};

/// The words that were not read yet.
pub struct Words(VecDeque<String>);

/// The arguments of one command or of one operation in a transaction.
pub struct Arguments {
    plain: Vec<String>,
    options: Vec<(String, String)>,
}

impl Words {
    /// Splits a line. Outside quotes, parentheses and semicolons are words of their own.
    pub fn new(line: &str) -> Result<Words> {
        let mut words = VecDeque::new();
        let mut word = String::new();
        let mut begun = false;
        let mut quoted = false;
        for character in line.replace("\\0", "\0").chars().chain([' ']) {
            match character {
                '"' => (quoted, begun) = (!quoted, true),
                ' ' | '(' | ')' | ';' if !quoted => {
                    if std::mem::take(&mut begun) {
                        words.push_back(std::mem::take(&mut word));
                    }
                    if character != ' ' {
                        words.push_back(character.into());
                    }
                }
                _ => {
                    word.push(character);
                    begun = true;
                }
            }
        }
        ensure!(!quoted, "a quote has no end");
        Ok(Words(words))
    }

    /// The next word.
    pub fn next(&mut self) -> Result<String> {
        self.0.pop_front().context("a word is missing")
    }

    /// Reads the next word if it is this one.
    pub fn take(&mut self, word: &str) -> bool {
        let found = self.0.front().is_some_and(|next| next == word);
        if found {
            self.0.pop_front();
        }
        found
    }

    /// Reads the arguments up to the end of the operation: at most this many words, and these options.
    pub fn arguments(&mut self, count_max: usize, options: &[&str]) -> Result<Arguments> {
        let mut found = Arguments { plain: Vec::new(), options: Vec::new() };
        while self.0.front().is_some_and(|next| next != ";" && next != ")") {
            let word = self.next()?;
            match word.strip_prefix("--") {
                Some(option) => {
                    let (name, value) = option.split_once('=').unwrap_or((option, ""));
                    ensure!(options.contains(&name), "unknown option {word}");
                    found.options.push((name.to_owned(), value.to_owned()));
                }
                None => found.plain.push(word),
            }
        }
        ensure!(found.plain.len() <= count_max, "too many words: {:?}", found.plain);
        Ok(found)
    }

    /// Reads all remaining words.
    pub fn rest(&mut self) -> Vec<String> {
        self.0.drain(..).collect()
    }

    /// Fails if a word was not read.
    pub fn finish(self) -> Result<()> {
        if !self.0.is_empty() {
            bail!("words without a meaning: {:?}", self.0);
        }
        Ok(())
    }
}

impl Arguments {
    /// The argument with this index, or an empty string.
    pub fn text(&self, at: usize) -> String {
        self.plain.get(at).cloned().unwrap_or_default()
    }

    /// The argument with this index, as a number.
    pub fn number(&self, at: usize) -> Result<i64> {
        let word = self.text(at);
        word.parse().with_context(|| format!("not a number: {word:?}"))
    }

    /// Whether the option is there.
    pub fn has(&self, option: &str) -> bool {
        self.options.iter().any(|(name, _)| name == option)
    }

    /// The value of an option, or 0.
    pub fn option(&self, option: &str) -> Result<i64> {
        let found = self.options.iter().find(|(name, _)| name == option);
        found.map_or(Ok(0), |(_, value)| value.parse().with_context(|| format!("--{option} needs a number")))
    }
}
