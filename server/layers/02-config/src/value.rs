//! The types of flags. They are parsed as by Go's package `flag`.
//!
//! Errors are the texts that Go writes after `invalid value "x" for flag -f: `.

use std::time::Duration;

use datadir::url::Urls;

use super::yaml::Yaml;

/// A type of a flag.
pub trait Value: Sized {
    /// True if `--flag` alone means `--flag=true`.
    const BOOLEAN: bool = false;

    /// Parses a text from the command line or the environment.
    fn parse(text: &str) -> Result<Self, String>;

    /// Applies another setting of the same flag. Usually, the last setting replaces earlier ones.
    fn merge(&mut self, text: &str) -> Result<(), String> {
        *self = Self::parse(text)?;
        Ok(())
    }

    /// Converts a value from the configuration file. `None` means the default.
    fn from_yaml(value: &Yaml) -> Result<Option<Self>, String> {
        match text_of(value)? {
            "" => Ok(None),
            text => Self::parse(text).map(Some),
        }
    }
}

fn text_of(value: &Yaml) -> Result<&str, String> {
    value.as_text().ok_or_else(|| format!("cannot unmarshal {} into a string", value.kind()))
}

/// Parses a boolean like Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

impl Value for String {
    fn parse(text: &str) -> Result<String, String> {
        Ok(text.to_owned())
    }

    fn from_yaml(value: &Yaml) -> Result<Option<String>, String> {
        text_of(value).map(|text| Some(text.to_owned()))
    }
}

impl Value for Urls {
    fn parse(text: &str) -> Result<Self, String> {
        Urls::parse(text)
    }
}

impl Value for bool {
    const BOOLEAN: bool = true;

    fn parse(text: &str) -> Result<bool, String> {
        parse_bool(text).ok_or_else(|| "parse error".to_owned())
    }

    fn from_yaml(value: &Yaml) -> Result<Option<bool>, String> {
        value.as_bool().map(Some).ok_or_else(|| format!("cannot unmarshal {} into a bool", value.kind()))
    }
}

/// Why a text is not an integer of the wanted type. The messages are those of Go's `flag` package.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum IntegerError {
    #[error("parse error")]
    Syntax,
    #[error("value out of range")]
    Range,
}

impl From<IntegerError> for String {
    fn from(error: IntegerError) -> String {
        error.to_string()
    }
}

/// Parses an integer like Go with base 0: it may have a sign, a base prefix, and underscores between digits.
pub(super) fn parse_integer(text: &str) -> Result<i128, IntegerError> {
    let (negative, digits) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let lower = digits.to_ascii_lowercase();
    let (radix, digits) = if let Some(rest) = lower.strip_prefix("0x") {
        (16, rest)
    } else if let Some(rest) = lower.strip_prefix("0b") {
        (2, rest)
    } else if let Some(rest) = lower.strip_prefix("0o") {
        (8, rest)
    } else if lower.len() > 1 && lower.starts_with('0') {
        (8, &lower[1..])
    } else {
        (10, lower.as_str())
    };
    let prefixed = radix != 10;
    if digits.is_empty()
        || digits.ends_with('_')
        || digits.contains("__")
        || (!prefixed && digits.starts_with('_'))
    {
        return Err(IntegerError::Syntax);
    }
    let digits = digits.replace('_', "");
    if !digits.chars().all(|c| c.is_digit(radix)) {
        return Err(IntegerError::Syntax);
    }
    let value = i128::from_str_radix(&digits, radix).map_err(|_| IntegerError::Range)?;
    Ok(if negative { -value } else { value })
}

/// Like [`parse_integer`], but refuses a sign.
fn parse_unsigned(text: &str) -> Result<i128, IntegerError> {
    if text.starts_with(['-', '+']) { Err(IntegerError::Syntax) } else { parse_integer(text) }
}

macro_rules! integer {
    ($($kind:ty),*) => {$(
        impl Value for $kind {
            fn parse(text: &str) -> Result<$kind, String> {
                let number = if <$kind>::MIN == 0 { parse_unsigned(text)? } else { parse_integer(text)? };
                <$kind>::try_from(number).map_err(|_| IntegerError::Range.to_string())
            }

            fn from_yaml(value: &Yaml) -> Result<Option<$kind>, String> {
                value
                    .as_integer()
                    .and_then(|number| <$kind>::try_from(number).ok())
                    .map(Some)
                    .ok_or_else(|| format!("cannot unmarshal {} into an integer", value.kind()))
            }
        }
    )*};
}
integer!(u64, i64);

/// etcd parses its only flag of this type with `strconv` directly, which gives longer error messages.
impl Value for u32 {
    fn parse(text: &str) -> Result<u32, String> {
        parse_unsigned(text)
            .and_then(|number| u32::try_from(number).map_err(|_| IntegerError::Range))
            .map_err(|error| {
                let reason = match error {
                    IntegerError::Syntax => "invalid syntax",
                    IntegerError::Range => "value out of range",
                };
                format!("strconv.ParseUint: parsing {text:?}: {reason}")
            })
    }

    fn from_yaml(value: &Yaml) -> Result<Option<u32>, String> {
        let number = u64::from_yaml(value)?.map(u32::try_from).transpose();
        number.map_err(|_| "number out of range".to_owned())
    }
}

/// A duration in Go's format: `300ms`, `1h30m`, `-1.5s`, `0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoDuration(pub(super) i64);

impl GoDuration {
    /// The duration in nanoseconds. It may be negative.
    pub fn nanoseconds(self) -> i64 {
        self.0
    }

    /// The duration. Negative values become zero.
    pub fn get(self) -> Duration {
        Duration::from_nanos(self.0.max(0).unsigned_abs())
    }

    /// Parses a duration like Go's `time.ParseDuration`. `None` if it is invalid.
    pub fn read(text: &str) -> Option<GoDuration> {
        let (negative, mut rest) = match text.as_bytes().first()? {
            b'-' => (true, &text[1..]),
            b'+' => (false, &text[1..]),
            _ => (false, text),
        };
        if rest == "0" {
            return Some(GoDuration(0));
        }
        let mut exact: i128 = 0;
        if rest.is_empty() {
            return None;
        }
        while !rest.is_empty() {
            let number_end = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
            let (number, tail) = rest.split_at(number_end);
            let unit_end = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
            let (unit, tail) = tail.split_at(unit_end);
            let scale: i128 = match unit {
                "ns" => 1,
                "us" | "µs" | "μs" => 1_000,
                "ms" => 1_000_000,
                "s" => 1_000_000_000,
                "m" => 60_000_000_000,
                "h" => 3_600_000_000_000,
                _ => return None,
            };
            let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
            if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
                return None;
            }
            if !whole.is_empty() {
                exact = exact.checked_add(whole.parse::<i128>().ok()?.checked_mul(scale)?)?;
            }
            if !fraction.is_empty() {
                // Go's formula. Further digits would not fit into its integer.
                let digits = &fraction[..fraction.len().min(18)];
                let unit = scale as f64 / 10_u64.pow(digits.len() as u32) as f64;
                exact = exact.checked_add((digits.parse::<f64>().ok()? * unit) as i128)?;
            }
            rest = tail;
        }
        i64::try_from(if negative { -exact } else { exact }).ok().map(GoDuration)
    }
}

impl std::fmt::Display for GoDuration {
    /// Formats the duration like Go's `Duration.String`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.0 == 0 {
            return f.write_str("0s");
        }
        if self.0 < 0 {
            f.write_str("-")?;
        }
        let nanoseconds = self.0.unsigned_abs();
        let trimmed = |value: f64| {
            let text = format!("{value:.9}");
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        };
        match nanoseconds {
            0..1_000 => write!(f, "{nanoseconds}ns"),
            1_000..1_000_000 => write!(f, "{}µs", trimmed(nanoseconds as f64 / 1e3)),
            1_000_000..1_000_000_000 => write!(f, "{}ms", trimmed(nanoseconds as f64 / 1e6)),
            _ => {
                let seconds = nanoseconds / 1_000_000_000;
                let hours = seconds / 3600;
                let minutes = seconds / 60 % 60;
                if hours > 0 {
                    write!(f, "{hours}h")?;
                }
                if hours > 0 || minutes > 0 {
                    write!(f, "{minutes}m")?;
                }
                write!(f, "{}s", trimmed((nanoseconds % 60_000_000_000) as f64 / 1e9))
            }
        }
    }
}

impl Value for GoDuration {
    fn parse(text: &str) -> Result<GoDuration, String> {
        GoDuration::read(text).ok_or_else(|| "parse error".to_owned())
    }

    /// In the file, a duration is a number of nanoseconds, because Go does not accept any other format there.
    fn from_yaml(value: &Yaml) -> Result<Option<GoDuration>, String> {
        match i64::from_yaml(value) {
            Ok(nanoseconds) => Ok(nanoseconds.map(GoDuration)),
            Err(reason) => Err(format!("{reason}: in the file a duration is a number of nanoseconds")),
        }
    }
}

/// A comma-separated list. It keeps the order and drops repeated items.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Strings(pub Vec<String>);

impl Value for Strings {
    fn parse(text: &str) -> Result<Strings, String> {
        if text.is_empty() {
            return Ok(Strings::default());
        }
        let mut items = Vec::new();
        for item in text.split(',') {
            if !items.iter().any(|known| known == item) {
                items.push(item.to_owned());
            }
        }
        Ok(Strings(items))
    }

    fn from_yaml(value: &Yaml) -> Result<Option<Strings>, String> {
        let text = |item: &Yaml| match item {
            Yaml::Text(text) | Yaml::Number(text) => Ok(text.clone()),
            other => Err(format!("cannot unmarshal {} in a list into a string", other.kind())),
        };
        match value {
            Yaml::List(items) if items.is_empty() => Ok(None),
            Yaml::List(items) => {
                items.iter().map(text).collect::<Result<_, _>>().map(|items| Some(Strings(items)))
            }
            Yaml::Text(text) if text.is_empty() => Ok(None),
            Yaml::Text(text) | Yaml::Number(text) => Strings::parse(text).map(Some),
            other => Err(format!("cannot unmarshal {} into a list of strings", other.kind())),
        }
    }
}

/// Declares a type with a few named values.
macro_rules! choice {
    ($(#[$doc:meta])* $name:ident, $refusal:expr, { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$variant_doc])* $variant,)* }

        impl Value for $name {
            fn parse(text: &str) -> Result<$name, String> {
                match text {
                    $($text => Ok($name::$variant),)*
                    _ => Err(format!("{}; it must be one of: {}", $refusal(text), [$($text),*].join(", "))),
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(match self { $($name::$variant => $text,)* })
            }
        }
    };
}

fn invalid_value(_text: &str) -> String {
    "invalid value".to_owned()
}

choice! {
    /// Whether the member creates a cluster or joins one.
    ClusterState, invalid_value, {
        /// Create a cluster.
        New = "new",
        /// Join an existing cluster.
        Existing = "existing",
    }
}

choice! {
    /// The kind of file at the path of etcd's database.
    DbMarker, invalid_value, {
        /// A socket, which nobody can copy as a backup.
        Socket = "socket",
        /// A copy of the data, in etcd's format.
        File = "file",
        /// A short text.
        Text = "text",
    }
}

choice! {
    /// A member's part in the choice of the leader.
    Leadership, invalid_value, {
        /// It takes over from a leader that is not preferred.
        Preferred = "preferred",
        /// It leads when it is elected.
        Normal = "normal",
        /// It leads only until another member can.
        Never = "never",
    }
}

choice! {
    /// The action when discovery fails.
    DiscoveryFallback, invalid_value, {
        /// End the process.
        Exit = "exit",
        /// Start the v2 proxy, which no longer exists.
        Proxy = "proxy",
    }
}

choice! {
    /// The phase of the v2 store's removal. It only decides whether `--adopt` may leave v2 keys behind.
    V2Deprecation, |text| format!("invalid value {text:?}"), {
        /// Write to the v2 store, but do not read it.
        WriteOnly = "write-only",
        /// Write to the v2 store, and drop its old data.
        WriteOnlyDropData = "write-only-drop-data",
        /// Do not use the v2 store.
        Gone = "gone",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_as_go_reads_them() {
        assert_eq!(u64::parse("100"), Ok(100));
        assert_eq!(u64::parse("0x10"), Ok(16));
        assert_eq!(u64::parse("1_000"), Ok(1000));
        assert_eq!(u64::parse("017"), Ok(15));
        assert_eq!(i64::parse("-5"), Ok(-5));
        assert_eq!(u64::parse("-5"), Err("parse error".into()));
        assert_eq!(u64::parse(""), Err("parse error".into()));
        assert_eq!(u64::parse("1.5"), Err("parse error".into()));
        assert_eq!(u64::parse("99999999999999999999"), Err("value out of range".into()));
        assert_eq!(u32::parse("4294967295"), Ok(u32::MAX));
        assert_eq!(
            u32::parse("4294967296"),
            Err("strconv.ParseUint: parsing \"4294967296\": value out of range".into())
        );
    }

    #[test]
    fn durations_as_go_reads_and_writes_them() {
        for (text, nanoseconds, written) in [
            ("0", 0, "0s"),
            ("5s", 5_000_000_000, "5s"),
            ("1h30m", 5_400_000_000_000, "1h30m0s"),
            ("1.5s", 1_500_000_000, "1.5s"),
            ("-300ms", -300_000_000, "-300ms"),
            ("2h", 7_200_000_000_000, "2h0m0s"),
            ("10m", 600_000_000_000, "10m0s"),
            ("50.00000003s", 50_000_000_030, "50.00000003s"),
            ("1500us", 1_500_000, "1.5ms"),
        ] {
            let duration = GoDuration::read(text).expect(text);
            assert_eq!(duration.nanoseconds(), nanoseconds, "{text}");
            assert_eq!(duration.to_string(), written, "{text}");
        }
        for text in ["", "5", "s", "1x", "1h30", ".s", "1..5s", "-", &format!("{}ns.5s", i128::MAX)] {
            assert_eq!(GoDuration::read(text), None, "{text:?}");
        }
    }

    #[test]
    fn file_durations_are_nanoseconds() {
        let read = |text: &str| GoDuration::from_yaml(&Yaml::read(text).unwrap());
        assert_eq!(read("600000000000").unwrap().unwrap().to_string(), "10m0s");
        assert!(read("10m").unwrap_err().contains("nanoseconds"));
    }
}
