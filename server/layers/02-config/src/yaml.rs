//! Parses the configuration file as etcd does: as YAML 1.1, in which `yes` is a boolean and `010` is an octal number. A
//! key may occur twice. Only the first document counts.
//!
//! The parser is a port of libyaml, like Go's. It keeps the text of each scalar, so `1.10` keeps its digits.

use std::collections::BTreeMap;
use std::io::{BufRead, Read as _};

use libyaml_safer::{Document, NodeData, Parser, ScalarStyle};

use super::value::parse_integer;

/// Aliases can make a short file endless. No configuration has more levels or values.
const DEPTH_MAX: usize = 128;
const VALUES_MAX: usize = 100_000;

/// The reason why a file is not valid YAML.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The text has the line and the column.
    #[error(transparent)]
    Syntax(#[from] libyaml_safer::Error),
    /// The file is too large once its aliases are resolved.
    #[error("it has too many values, or an alias contains itself")]
    TooLarge,
}

/// A value in the file.
#[derive(Clone, Debug, PartialEq)]
pub enum Yaml {
    /// Nothing, `~` or `null`.
    Null,
    /// `true` or `false`. [`Yaml::as_bool`] also accepts the other words.
    Bool(bool),
    /// A number as it is written. So a name such as `1.10` keeps its digits.
    Number(String),
    /// Any other scalar, quoted or not.
    Text(String),
    /// A list.
    List(Vec<Yaml>),
    /// A map. If a key occurs twice, it has the last value.
    Map(BTreeMap<String, Yaml>),
}

impl Yaml {
    /// Parses the first document of a file.
    ///
    /// # Errors
    /// The first error, with its line and column.
    pub fn read(text: &str) -> Result<Yaml, Error> {
        next_document(&mut parser(text), text.len())
    }

    /// True if the file has a second YAML document with content. [`Yaml::read`] ignores that document.
    pub fn has_second_document(text: &str) -> bool {
        let mut parser = parser(text);
        let mut next = || next_document(&mut parser, text.len());
        next().is_ok() && !matches!(next(), Ok(Yaml::Null))
    }

    /// The value as a text. A number needs no quotes.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Yaml::Text(text) | Yaml::Number(text) => Some(text),
            _ => None,
        }
    }

    /// The value as a boolean. Accepts all words for booleans in YAML 1.1.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Yaml::Bool(on) => Some(*on),
            Yaml::Text(word) => match word.as_str() {
                "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some(true),
                "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some(false),
                _ => None,
            },
            _ => None,
        }
    }

    /// The value as an integer, in any format: `8000000000`, `8_000_000_000`, `8.0e+9`.
    pub fn as_integer(&self) -> Option<i128> {
        match self {
            Yaml::Number(text) => parse_integer(text).ok().or_else(|| {
                let number: f64 = text.parse().ok()?;
                // etcd converts the file to JSON, where only numbers below 1e21 are written without an exponent.
                (number.fract() == 0.0 && number.abs() < 1e21).then_some(number as i128)
            }),
            Yaml::Text(digits) => parse_integer(digits).ok(),
            _ => None,
        }
    }

    /// The type of the value, for error messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Yaml::Null => "null",
            Yaml::Bool(_) => "bool",
            Yaml::Number(_) => "number",
            Yaml::Text(_) => "string",
            Yaml::List(_) => "array",
            Yaml::Map(_) => "object",
        }
    }

    fn into_key(self) -> String {
        match self {
            Yaml::Text(text) | Yaml::Number(text) => text,
            Yaml::Bool(on) => on.to_string(),
            other => other.kind().to_owned(),
        }
    }
}

/// The library panics if a block scalar ends the text without a line break. So this adds a missing one.
fn parser(text: &str) -> Parser<impl BufRead> {
    let line_break = if text.ends_with('\n') { "" } else { "\n" };
    let mut parser = Parser::new();
    parser.set_input(text.as_bytes().chain(line_break.as_bytes()));
    parser
}

fn next_document(parser: &mut Parser<impl BufRead>, text_len: usize) -> Result<Yaml, Error> {
    // The root is the first node.
    Tree { document: Document::load(parser)?, text_len, values: 0 }.value(1, 0)
}

/// Resolves the aliases of a document.
struct Tree {
    document: Document,
    /// The length of the text, without the line break that [`parser`] has added.
    text_len: usize,
    values: usize,
}

impl Tree {
    fn value(&mut self, node: i32, depth: usize) -> Result<Yaml, Error> {
        self.values += 1;
        if depth > DEPTH_MAX || self.values > VALUES_MAX {
            return Err(Error::TooLarge);
        }
        let node = self.document.get_node(node);
        let has_added_break = node.is_some_and(|node| node.end_mark.index > self.text_len as u64);
        Ok(match node.map(|node| node.data.clone()).unwrap_or_default() {
            NodeData::NoNode => Yaml::Null,
            NodeData::Scalar { value, style: ScalarStyle::Plain } => plain(value),
            NodeData::Scalar { value, .. } if has_added_break => {
                Yaml::Text(value.strip_suffix('\n').unwrap_or(&value).to_owned())
            }
            NodeData::Scalar { value, .. } => Yaml::Text(value),
            NodeData::Sequence { items, .. } => Yaml::List(
                items.into_iter().map(|item| self.value(item, depth + 1)).collect::<Result<_, _>>()?,
            ),
            NodeData::Mapping { pairs, .. } => {
                let mut entries = Vec::new();
                for pair in pairs {
                    entries.push((
                        self.value(pair.key, depth + 1)?.into_key(),
                        self.value(pair.value, depth + 1)?,
                    ));
                }
                merged(entries)
            }
        })
    }
}

/// A scalar without quotes.
fn plain(text: String) -> Yaml {
    let has_digit = text.contains(|c: char| c.is_ascii_digit());
    match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" => Yaml::Null,
        "true" | "True" | "TRUE" => Yaml::Bool(true),
        "false" | "False" | "FALSE" => Yaml::Bool(false),
        _ if parse_integer(&text).is_ok() || has_digit && text.parse::<f64>().is_ok() => Yaml::Number(text),
        _ => Yaml::Text(text),
    }
}

/// A map with these entries, and with those of the maps under the key `<<`.
fn merged(entries: Vec<(String, Yaml)>) -> Yaml {
    let mut map = BTreeMap::new();
    let mut inherited = Vec::new();
    for (key, value) in entries {
        match value {
            Yaml::Map(_) if key == "<<" => inherited.push(value),
            Yaml::List(maps) if key == "<<" => inherited.extend(maps),
            value => drop(map.insert(key, value)),
        }
    }
    for other in inherited {
        let Yaml::Map(other) = other else { continue };
        for (key, value) in other {
            map.entry(key).or_insert(value);
        }
    }
    Yaml::Map(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Yaml {
        Yaml::read(text).unwrap()
    }

    #[test]
    fn scalars_as_yaml_1_1_has_them() {
        for (text, number) in [
            ("8.0e+9", Some(8_000_000_000)),
            ("8_000", Some(8000)),
            ("010", Some(8)),
            ("0x10", Some(16)),
            ("-5", Some(-5)),
            ("100.5", None),
            ("''", None),
            ("5s", None),
        ] {
            assert_eq!(value(text).as_integer(), number, "{text}");
        }
        for (text, on) in
            [("yes", Some(true)), ("On", Some(true)), ("off", Some(false)), ("1", None), ("''", None)]
        {
            assert_eq!(value(text).as_bool(), on, "{text}");
        }
        for text in ["", "~", "null", "Null"] {
            assert_eq!(value(text), Yaml::Null, "{text}");
        }
    }

    #[test]
    fn a_block_scalar_can_end_the_file_without_a_line_break() {
        for (text, same) in [
            ("a: |\n  ä", "a: ä"),
            ("a: >-\n  x\n  y", "a: x y"),
            ("a: |+\n  x", "a: x"),
            ("a: |\n  x\n", r#"a: "x\n""#),
            ("a: |\n  x\nb: |\n  y", r#"{a: "x\n", b: y}"#),
        ] {
            assert_eq!(value(text), value(same), "{text}");
        }
    }

    #[test]
    fn the_last_value_of_a_repeated_key_applies() {
        assert_eq!(value("{a: 1, a: 2}"), value("a: 2"));
        assert_eq!(
            value("x: &x {a: 1, b: 1}\ny: {b: 2, <<: *x}"),
            value("{x: {a: 1, b: 1}, y: {a: 1, b: 2}}")
        );
    }

    #[test]
    fn aliases_cannot_make_a_file_endless() {
        let doubling = (1..40).map(|at| format!("k{at}: &a{at} [*a{0}, *a{0}]\n", at - 1));
        for text in ["&a [*a]".to_owned(), format!("k0: &a0 x\n{}", String::from_iter(doubling))] {
            assert!(matches!(Yaml::read(&text), Err(Error::TooLarge)));
        }
    }

    #[test]
    fn numbers_keep_their_digits() {
        for text in ["5", "1.10", "007", "0x1F", "1e3", "+1", "123456789012345678901234567890"] {
            let list = Yaml::List(vec![value(text), Yaml::Text("a".into()), value(text)]);
            assert_eq!(value(&format!("[&n {text}, a, *n]")), list);
            assert_eq!(value(text).as_text(), Some(text));
        }
    }

    #[test]
    fn only_the_first_document_counts() {
        for (end, has_more) in
            [("", false), ("---", false), ("...\n", false), ("---\n# end\n", false), ("---\na: 2", true)]
        {
            let text = format!("---\na: 1\n{end}");
            assert_eq!((value(&text), Yaml::has_second_document(&text)), (value("a: 1"), has_more), "{text}");
        }
    }
}
