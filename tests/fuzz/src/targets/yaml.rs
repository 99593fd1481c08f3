//! The configuration file, and the types of its values.
//!
//! Input: the text of the file.
//!
//! Laws
//!  1. A value that is written again, with quotes and brackets, reads back.
//!  2. A duration reads back from its text.

use datadir::url::Urls;

use crate::value::{GoDuration, Strings, Value};
use crate::yaml::Yaml;

/// YAML allows 1,024 characters in a key without a question mark. Aliases can also nest values too deeply.
const WRITTEN_MAX: usize = 250;

pub fn run(input: &[u8]) {
    let Ok(Ok(value)) = gotext::decode(input).map(|text| Yaml::read(&text)) else { return };
    let text = written(&value);
    if text.len() <= WRITTEN_MAX {
        assert_eq!(Yaml::read(&text).map(|again| written(&again)).as_ref(), Ok(&text));
    }
    if let Yaml::Map(settings) = &value {
        settings.values().for_each(convert);
    }
}

fn convert(value: &Yaml) {
    drop((bool::from_yaml(value), u32::from_yaml(value), i64::from_yaml(value), String::from_yaml(value)));
    drop((Urls::from_yaml(value), Strings::from_yaml(value), value.as_text().map(gotext::parse_size)));
    if let Ok(Some(duration)) = GoDuration::from_yaml(value) {
        assert_eq!(GoDuration::parse(&duration.to_string()), Ok(duration));
    }
}

fn written(value: &Yaml) -> String {
    let quoted = |text: &str| {
        let escaped = |letter: char| match letter {
            'a'..='z' | '0'..='9' | '-' => letter.to_string(),
            _ => format!("\\U{:08x}", u32::from(letter)),
        };
        format!("\"{}\"", text.chars().map(escaped).collect::<String>())
    };
    match value {
        Yaml::Null => "~".to_owned(),
        Yaml::Bool(on) => on.to_string(),
        Yaml::Text(text) => quoted(text),
        Yaml::List(items) => format!("[{}]", items.iter().map(written).collect::<Vec<_>>().join(",")),
        Yaml::Map(entries) => {
            let entries = entries.iter().map(|(key, value)| format!("{}: {}", quoted(key), written(value)));
            format!("{{{}}}", entries.collect::<Vec<_>>().join(","))
        }
        number => (number.as_integer().unwrap_or_default() as i64).to_string(),
    }
}

pub fn samples() -> Vec<Vec<u8>> {
    let samples = [
        "name: 'a' # comment\nquota-backend-bytes: 8.0e+9\nsnapshot-count: 0x1_0\nenable-pprof: yes\n",
        "listen-client-urls: http://[::1]:2379,unix://a:0\nlog-outputs: [stderr, \"a\\tb\"]\n",
        "a: 1h2m3.5s\nb: -1.5µs\nc: 0\nd: 5000000000\ne: 010\nf: a,\"b,c\"\n",
        "%YAML 1.1\n---\nx: &x {a: 1, 2.5: ~}\ny:\n  <<: *x\n  ? [k]\n  : !!str |\n    text\nz:\n- >-\n  a\n- .inf\n...\n",
    ];
    samples.map(Vec::from).into()
}
