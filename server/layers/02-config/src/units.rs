//! The types of our own flags with sizes and durations. They take the same units on the command line, in variables and
//! in the file. etcd's flags do not: they keep etcd's rules ([`super::value`]).

use std::time::Duration;

use super::value::{GoDuration, Value, parse_integer};
use super::yaml::Yaml;

const DURATION_FORM: &str = "write a duration such as 5ms, 90s, 12h or 7d, or 0";

/// A smaller number without a unit is a slip, such as `512` for 512 MiB.
const BARE_BYTES_MIN: i128 = 1 << 17;

/// A number of bytes, with or without a unit: `268435456`, `256MiB`, `1.5GB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size<T>(pub T);

impl<T: TryFrom<i128>> Size<T> {
    fn of(bytes: i128) -> Result<Self, String> {
        T::try_from(bytes).map(Size).map_err(|_| "value out of range".to_owned())
    }

    fn without_unit(bytes: i128) -> Result<Self, String> {
        if (1..BARE_BYTES_MIN).contains(&bytes) {
            return Err(format!(
                "a small size needs a unit: write {bytes}MiB, or {bytes}B if you mean bytes"
            ));
        }
        Self::of(bytes)
    }
}

impl<T: TryFrom<i128>> Value for Size<T> {
    fn parse(text: &str) -> Result<Self, String> {
        // Go would read a number with a leading zero as octal.
        match text.trim().parse().or_else(|_| parse_integer(text)) {
            Ok(bytes) => Self::without_unit(bytes),
            Err(_) => Self::of(gotext::parse_size(text)?.into()),
        }
    }

    fn from_yaml(value: &Yaml) -> Result<Option<Self>, String> {
        let parsed = Self::parse(value.as_text().unwrap_or_default());
        // YAML has further forms of a number, such as `8.0e+9`.
        parsed.or_else(|error| value.as_integer().map_or(Err(error), Self::without_unit)).map(Some)
    }
}

/// A duration that can be written in days, too: `30d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Age(pub Duration);

impl Value for Age {
    fn parse(text: &str) -> Result<Age, String> {
        if text.trim().starts_with('-') {
            return Err(DURATION_FORM.to_owned());
        }
        // Go's durations end after 292 years.
        match text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok()) {
            Some(days) => Ok(Age(Duration::from_secs(u64::from(days) * 24 * 3600))),
            None => with_days(text).map(|duration| Age(duration.get())),
        }
    }
}

/// A millisecond, in nanoseconds.
pub const MILLISECOND: i64 = 1_000_000;
/// A second, in nanoseconds.
pub const SECOND: i64 = 1000 * MILLISECOND;

/// The time between two runs of a task. In the file it may also be a number of nanoseconds, like etcd's durations. But a
/// number below `NUMBER_MIN` is a slip, such as `24` for 24 hours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period<const NUMBER_MIN: i64>(GoDuration);

impl<const NUMBER_MIN: i64> std::ops::Deref for Period<NUMBER_MIN> {
    type Target = GoDuration;

    fn deref(&self) -> &GoDuration {
        &self.0
    }
}

impl<const NUMBER_MIN: i64> std::fmt::Display for Period<NUMBER_MIN> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl<const NUMBER_MIN: i64> Value for Period<NUMBER_MIN> {
    fn parse(text: &str) -> Result<Self, String> {
        with_days(text).map(Period)
    }

    fn from_yaml(value: &Yaml) -> Result<Option<Self>, String> {
        match value.as_integer() {
            Some(number) if (1..i128::from(NUMBER_MIN)).contains(&number) => Err(DURATION_FORM.to_owned()),
            Some(_) => Ok(GoDuration::from_yaml(value)?.map(Period)),
            None => Self::parse(value.as_text().unwrap_or_default()).map(Some),
        }
    }
}

/// Parses a duration in Go's format that may begin with days: `1.5d`, `1d12h`.
fn with_days(text: &str) -> Result<GoDuration, String> {
    let text = text.trim();
    let duration = match text.split_once('d') {
        None => GoDuration::read(text),
        Some((days, rest)) => (|| {
            let is_number = days.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
            let days = GoDuration::read(&format!("{days}h")).filter(|_| is_number)?;
            // The first part keeps a sign out of the rest.
            let rest = GoDuration::read(&format!("0s{rest}"))?;
            days.0.checked_mul(24)?.checked_add(rest.0).map(GoDuration)
        })(),
    };
    duration.ok_or_else(|| DURATION_FORM.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_file<T: Value>(text: &str) -> Result<T, String> {
        T::from_yaml(&Yaml::read(text).unwrap()).map(|value| value.expect("not the default"))
    }

    #[test]
    fn sizes_have_units_or_any_form_of_a_number() {
        for (text, bytes) in [
            ("512MiB", 512 << 20),
            ("1.5 GB", 1_500_000_000),
            ("1_000_000", 1_000_000),
            ("0x100000", 1 << 20),
            ("01000000", 1_000_000),
            ("512B", 512),
            ("-1", -1),
        ] {
            assert_eq!(
                (Size::<i64>::parse(text), in_file(text)),
                (Ok(Size(bytes)), Ok(Size(bytes))),
                "{text}"
            );
        }
        assert_eq!(in_file("8.0e+9"), Ok(Size(8_000_000_000_u64)));
        assert!(
            Size::<u64>::parse("512").unwrap_err().contains("512MiB") && in_file::<Size<u64>>("512").is_err()
        );
        assert!(Size::<u64>::parse("much").unwrap_err().contains("512MiB"));
        assert!(Size::<u64>::parse("-1").is_err() && Size::<i64>::parse("8EiB").is_err());
    }

    #[test]
    fn durations_have_the_same_units_everywhere() {
        for (text, seconds) in [("0", 0), ("90s", 90), ("1d", 86_400), ("1.5d", 129_600), ("1d12h", 129_600)]
        {
            let duration = Duration::from_secs(seconds);
            assert_eq!((Age::parse(text), in_file(text)), (Ok(Age(duration)), Ok(Age(duration))), "{text}");
            assert_eq!(in_file::<Period<SECOND>>(text).map(|period| period.get()), Ok(duration), "{text}");
        }
        assert_eq!(in_file("10000000000"), Period::<SECOND>::parse("10s"));
        for wrong in ["-1s", "10", "soon", "d", "1d1", "1d-1h", "1h1d"] {
            assert_eq!(in_file::<Age>(wrong), Err(DURATION_FORM.to_owned()), "{wrong}");
        }
    }
}
