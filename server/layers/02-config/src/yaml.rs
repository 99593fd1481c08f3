//! Parses the configuration file as etcd does: as YAML 1.1, in which `yes` is a boolean and `010` is an octal number. A
//! key may occur twice. Only the first document counts.
//!
//! `serde_norway` parses the text. Its own `Value` follows YAML 1.2, refuses duplicate keys, and loses the digits of
//! `1.10`. `libyaml-safer` keeps them, but panics at some files.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, IgnoredAny, MapAccess, SeqAccess, VariantAccess as _, Visitor,
};

use super::value::parse_integer;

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
    pub fn read(text: &str) -> Result<Yaml, String> {
        // The library tells either the type of a scalar or its text. The first pass finds the numbers, and the second
        // one asks for their texts.
        let mut reader = Reader::default();
        let mut pass = || {
            let Some(document) = serde_norway::Deserializer::from_str(text).next() else {
                return Ok(Yaml::Null);
            };
            reader.position = 0;
            (&mut reader).deserialize(document).map_err(|error| error.to_string())
        };
        pass().and_then(|_| pass())
    }

    /// True if the file has a second YAML document with content. [`Yaml::read`] ignores that document.
    pub fn has_second_document(text: &str) -> bool {
        let second = serde_norway::Deserializer::from_str(text).nth(1);
        second
            .is_some_and(|document| !matches!((&mut Reader::default()).deserialize(document), Ok(Yaml::Null)))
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

/// Builds the values of a document.
#[derive(Default)]
struct Reader {
    /// The count of values that have begun, keys included.
    position: usize,
    /// The positions of the numbers.
    numbers: BTreeSet<usize>,
}

impl Reader {
    /// Marks the current value as a number. Its text is known only in the next pass.
    fn number<E>(&mut self) -> Result<Yaml, E> {
        self.numbers.insert(self.position);
        Ok(Yaml::Number(String::new()))
    }
}

impl<'de> DeserializeSeed<'de> for &mut Reader {
    type Value = Yaml;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Yaml, D::Error> {
        self.position += 1;
        match self.numbers.contains(&self.position) {
            true => serde::Deserialize::deserialize(deserializer).map(Yaml::Number),
            false => deserializer.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for &mut Reader {
    type Value = Yaml;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    /// An empty file.
    fn visit_none<E>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    fn visit_bool<E>(self, on: bool) -> Result<Yaml, E> {
        Ok(Yaml::Bool(on))
    }

    fn visit_i64<E>(self, _number: i64) -> Result<Yaml, E> {
        self.number()
    }

    fn visit_u64<E>(self, _number: u64) -> Result<Yaml, E> {
        self.number()
    }

    fn visit_i128<E>(self, _number: i128) -> Result<Yaml, E> {
        self.number()
    }

    fn visit_u128<E>(self, _number: u128) -> Result<Yaml, E> {
        self.number()
    }

    fn visit_f64<E>(self, _number: f64) -> Result<Yaml, E> {
        self.number()
    }

    fn visit_str<E>(self, text: &str) -> Result<Yaml, E> {
        Ok(Yaml::Text(text.to_owned()))
    }

    /// A value with a tag such as `!x`, which etcd ignores.
    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Yaml, A::Error> {
        let (IgnoredAny, value) = tagged.variant()?;
        value.newtype_variant_seed(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Yaml, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(&mut *self)? {
            list.push(item);
        }
        Ok(Yaml::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Yaml, A::Error> {
        let mut map = BTreeMap::new();
        let mut inherited = Vec::new();
        while let Some(key) = entries.next_key_seed(&mut *self)? {
            match (key.into_key(), entries.next_value_seed(&mut *self)?) {
                (key, Yaml::Map(more)) if key == "<<" => inherited.push(more),
                (key, Yaml::List(maps)) if key == "<<" => {
                    inherited.extend(maps.into_iter().filter_map(|map| match map {
                        Yaml::Map(more) => Some(more),
                        _ => None,
                    }));
                }
                (key, value) => drop(map.insert(key, value)),
            }
        }
        for (key, value) in inherited.into_iter().flatten() {
            map.entry(key).or_insert(value);
        }
        Ok(Yaml::Map(map))
    }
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
            ("a: >\n  x\n  ", r#"a: "x\n""#),
            ("a: |\n  x\n", r#"a: "x\n""#),
            ("a: |\n  x\nb: |\n  y", r#"{a: "x\n", b: y}"#),
        ] {
            assert_eq!(value(text), value(same), "{text}");
        }
    }

    #[test]
    fn a_tag_is_ignored() {
        assert_eq!(value("a: !x [!y 1.10, !z b]"), value("a: [1.10, b]"));
        assert_eq!(value("{a: !0, b: 1}"), value("{a: , b: 1}"));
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
            let error = Yaml::read(&text).unwrap_err();
            assert!(error.contains("limit exceeded"), "{error}");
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
