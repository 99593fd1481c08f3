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
        match value {
            Yaml::Text(text) if text.is_empty() => Ok(None),
            Yaml::Text(text) => Self::parse(text).map(Some),
            other => Err(format!("cannot unmarshal {} into a string", other.kind())),
        }
    }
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
        match value {
            Yaml::Text(text) => Ok(Some(text.clone())),
            other => Err(format!("cannot unmarshal {} into a string", other.kind())),
        }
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

/// Parses an integer like Go with base 0: it may have a sign, a base prefix, and underscores between digits.
pub(super) fn parse_integer(text: &str) -> Result<i128, String> {
    let parse_error = || "parse error".to_owned();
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
        return Err(parse_error());
    }
    let digits = digits.replace('_', "");
    if !digits.chars().all(|c| c.is_digit(radix)) {
        return Err(parse_error());
    }
    let value = i128::from_str_radix(&digits, radix).map_err(|_| "value out of range".to_owned())?;
    Ok(if negative { -value } else { value })
}

macro_rules! integer {
    ($($kind:ty),*) => {$(
        impl Value for $kind {
            fn parse(text: &str) -> Result<$kind, String> {
                if <$kind>::MIN == 0 && text.starts_with(['-', '+']) {
                    return Err("parse error".to_owned());
                }
                <$kind>::try_from(parse_integer(text)?).map_err(|_| "value out of range".to_owned())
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
        u64::parse(text)
            .and_then(|number| u32::try_from(number).map_err(|_| "value out of range".to_owned()))
            .map_err(|reason| {
                let reason = if reason == "parse error" { "invalid syntax" } else { &reason };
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
pub struct GoDuration(i64);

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
        let mut total: f64 = 0.0;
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
                exact += whole.parse::<i128>().ok()?.checked_mul(scale)?;
            }
            if !fraction.is_empty() {
                total += format!("0.{fraction}").parse::<f64>().ok()? * scale as f64;
            }
            rest = tail;
        }
        let nanoseconds = exact + total as i128;
        i64::try_from(if negative { -nanoseconds } else { nanoseconds }).ok().map(GoDuration)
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
                let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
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

/// A duration that can be written in days, too: `30d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Age(pub Duration);

impl Value for Age {
    fn parse(text: &str) -> Result<Age, String> {
        let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
        match days {
            Some(days) => Ok(Age(Duration::from_secs(u64::from(days) * 24 * 3600))),
            None => GoDuration::parse(text).map(|duration| Age(duration.get())),
        }
    }
}

/// An [`Age`] that is not negative. The file needs a unit too, except for 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause(pub Duration);

impl Pause {
    const FORM: &str = "write a duration such as 90s, 12h or 7d, or 0";
}

impl Value for Pause {
    fn parse(text: &str) -> Result<Pause, String> {
        let age = Age::parse(text).ok().filter(|_| !text.starts_with('-'));
        age.map(|Age(pause)| Pause(pause)).ok_or_else(|| Self::FORM.to_owned())
    }

    fn from_yaml(value: &Yaml) -> Result<Option<Pause>, String> {
        match value {
            Yaml::Text(text) => Self::parse(text).map(Some),
            Yaml::Integer(0) => Ok(Some(Pause(Duration::ZERO))),
            _ => Err(Self::FORM.to_owned()),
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
            Yaml::Text(text) => Ok(text.clone()),
            other => Err(format!("cannot unmarshal {} in a list into a string", other.kind())),
        };
        match value {
            Yaml::List(items) if items.is_empty() => Ok(None),
            Yaml::List(items) => {
                items.iter().map(text).collect::<Result<_, _>>().map(|items| Some(Strings(items)))
            }
            Yaml::Text(text) if text.is_empty() => Ok(None),
            Yaml::Text(text) => Strings::parse(text).map(Some),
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
    /// The action when discovery fails.
    DiscoveryFallback, invalid_value, {
        /// End the process.
        Exit = "exit",
        /// Start the v2 proxy, which no longer exists.
        Proxy = "proxy",
    }
}

choice! {
    /// The phase of the v2 store's removal. It is checked and then ignored.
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
    fn a_pause_has_a_unit_and_no_sign() {
        let in_file = |text: &str| Pause::from_yaml(&Yaml::Text(text.to_owned()));
        assert_eq!(in_file("5m"), Ok(Some(Pause(Duration::from_secs(300)))));
        assert_eq!(Pause::from_yaml(&Yaml::Integer(3_600)), Err(Pause::FORM.to_owned()));
        assert_eq!(Pause::parse("1d"), Ok(Pause(Duration::from_secs(86_400))));
        assert_eq!(Pause::parse("0"), Ok(Pause(Duration::ZERO)));
        for wrong in ["-1s", "10", "soon"] {
            assert_eq!(Pause::parse(wrong), Err(Pause::FORM.to_owned()), "{wrong}");
        }
    }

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
            ("1500us", 1_500_000, "1.5ms"),
        ] {
            let duration = GoDuration::read(text).expect(text);
            assert_eq!(duration.nanoseconds(), nanoseconds, "{text}");
            assert_eq!(duration.to_string(), written, "{text}");
        }
        for text in ["", "5", "s", "1x", "1h30", ".s", "1..5s", "-"] {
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
