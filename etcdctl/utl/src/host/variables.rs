//! Files of variables, by the rules of systemd's `EnvironmentFile=`.
//!
//! systemd skips an assignment with an invalid name, such as `export A=1`. Its author probably thinks that it counts, so it is
//! an error here.

use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::str::Chars;
use std::{fs, io};

/// The characters that a backslash escapes between double quotes.
const SPECIAL: [char; 4] = ['"', '\\', '`', '$'];
const LINE_ENDS: [char; 2] = ['\n', '\r'];
const BLANKS: [char; 2] = [' ', '\t'];

/// Names and values, in the order of the file. Each name occurs once, with its last value.
pub(crate) type Variables = Vec<(String, String)>;

/// The reason why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot read {}: {}", .0.display(), gotext::io_error(.1))]
    Read(PathBuf, io::Error),
    #[error("{}: {}", .0.display(), .1)]
    Content(PathBuf, Flaw),
}

/// A fault of the text. It shows no value, which may be a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Flaw {
    #[error("systemd cannot read its encoding: save the file as UTF-8, without a byte order mark")]
    Encoding,
    #[error("systemd ignores the line that begins with {0:?}: write it as NAME=value")]
    Name(String),
    #[error("the value of {0} lacks its closing quote")]
    Quote(String),
}

pub(crate) fn read(path: &Path) -> Result<Variables, Error> {
    let bytes = fs::read(path).map_err(|error| Error::Read(path.to_owned(), error))?;
    parse(&String::from_utf8_lossy(&bytes)).map_err(|flaw| Error::Content(path.to_owned(), flaw))
}

/// The text of a file. Both systemd and a shell read the same values from it.
#[cfg(feature = "state")]
pub(crate) fn text(variables: &[(String, String)]) -> String {
    variables.iter().map(|(name, value)| format!("{name}={}\n", quoted(value))).collect()
}

/// Gives a variable this value, in its place or at the end.
pub(crate) fn set(variables: &mut Variables, name: &str, value: String) {
    match variables.iter_mut().find(|(known, _)| known == name) {
        Some((_, old)) => *old = value,
        None => variables.push((name.to_owned(), value)),
    }
}

fn parse(text: &str) -> Result<Variables, Flaw> {
    if text.contains('\0') {
        return Err(Flaw::Encoding);
    }
    let mut variables = Variables::new();
    let mut rest = text.chars().peekable();
    loop {
        take_while(&mut rest, |c| BLANKS.contains(&c) || LINE_ENDS.contains(&c));
        let Some(&first) = rest.peek() else { return Ok(variables) };
        let is_comment = "#;".contains(first);
        let name = take_while(&mut rest, |c| !LINE_ENDS.contains(&c) && (is_comment || c != '='));
        if rest.next() != Some('=') {
            continue;
        }
        let name = name.trim_end_matches(BLANKS);
        check_name(name)?;
        let value = value(&mut rest).ok_or_else(|| Flaw::Quote(name.to_owned()))?;
        if value.contains(char::REPLACEMENT_CHARACTER) {
            return Err(Flaw::Encoding);
        }
        set(&mut variables, name, value);
    }
}

fn check_name(name: &str) -> Result<(), Flaw> {
    let begins_well = name.starts_with(|c: char| !c.is_ascii_digit());
    match name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') && begins_well {
        true => Ok(()),
        false if name.starts_with('\u{feff}') => Err(Flaw::Encoding),
        false => Err(Flaw::Name(name.to_owned())),
    }
}

/// Reads up to the end of the line. Quotes count only before the first other character. `None`: one is not closed.
fn value(rest: &mut Peekable<Chars<'_>>) -> Option<String> {
    let mut value = String::new();
    loop {
        take_while(rest, |c| BLANKS.contains(&c));
        match rest.next_if(|c| "'\"".contains(*c)) {
            Some('\'') => {
                value += &take_while(rest, |c| c != '\'');
                rest.next()?;
            }
            Some(_) => value += &double_quoted(rest)?,
            None => return Some(value + &unquoted(rest)),
        }
    }
}

fn double_quoted(rest: &mut Peekable<Chars<'_>>) -> Option<String> {
    let mut text = String::new();
    loop {
        match rest.next()? {
            '"' => return Some(text),
            '\\' => match rest.next()? {
                '\n' => {}
                special if SPECIAL.contains(&special) => text.push(special),
                other => text.extend(['\\', other]),
            },
            other => text.push(other),
        }
    }
}

fn unquoted(rest: &mut Peekable<Chars<'_>>) -> String {
    let mut text = String::new();
    // The length without the blanks at the end.
    let mut len = 0;
    while let Some(c) = rest.next_if(|c| !LINE_ENDS.contains(c)) {
        match c {
            '\\' => text.extend(rest.next().filter(|escaped| !LINE_ENDS.contains(escaped))),
            _ => text.push(c),
        }
        if !BLANKS.contains(&c) {
            len = text.len();
        }
    }
    text.truncate(len);
    text
}

fn take_while(rest: &mut Peekable<Chars<'_>>, is_wanted: impl Fn(char) -> bool) -> String {
    std::iter::from_fn(|| rest.next_if(|c| is_wanted(*c))).collect()
}

#[cfg(feature = "state")]
fn quoted(value: &str) -> String {
    if value.chars().all(|c| c.is_ascii_alphanumeric() || "%+,-./:=@[]_".contains(c)) {
        return value.to_owned();
    }
    let mut text = String::from('"');
    for c in value.chars() {
        if SPECIAL.contains(&c) {
            text.push('\\');
        }
        text.push(c);
    }
    text + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_gives_the_values_of_systemd() {
        for (text, expected) in [
            ("A=1", "1"),
            ("  A = 1 2 \t\r\n", "1 2"),
            ("A=0\n# A=2\n; A=3\nnothing\nA=1\n", "1"),
            ("\u{feff}# gr\u{fffd}n\r\nA=\"1\"\r\n", "1"),
            ("A=a;b&c$d #e", "a;b&c$d #e"),
            ("A='a\\b\n$c' \"d\"e'f'", "a\\b\n$cde'f'"),
            (r#"A="\"\$\n""#, r#""$\n"#),
            ("A=a,\\\nb\\ ", "a,b "),
            ("A=\n", ""),
        ] {
            assert_eq!(parse(text), Ok(vec![("A".to_owned(), expected.to_owned())]), "{text:?}");
        }
    }

    #[test]
    fn a_line_that_systemd_would_skip_is_named() {
        assert_eq!(parse("export A=secret"), Err(Flaw::Name("export A".into())));
        assert_eq!(parse("A=\"1\nB=2\n"), Err(Flaw::Quote("A".into())));
        for text in ["\u{feff}A=1", "A\0=\0B\0", "A=gr\u{fffd}n"] {
            assert_eq!(parse(text), Err(Flaw::Encoding), "{text:?}");
        }
    }

    #[cfg(feature = "state")]
    proptest::proptest! {
        #[test]
        fn written_values_read_back(value in "[ -~\t\r\nä]{0,12}") {
            let variables = vec![("A".to_owned(), value), ("B".to_owned(), "1".to_owned())];
            proptest::prop_assert_eq!(parse(&text(&variables)), Ok(variables));
        }
    }
}
