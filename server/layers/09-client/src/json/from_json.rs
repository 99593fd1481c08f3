//! Converts JSON objects to protobuf messages, with the rules of Go's `protojson`.
//!
//! `prost-reflect` has other rules: it rounds `7.587866981219e+18`, refuses `"1e2"`, and accepts duplicate fields. It
//! also builds a tree of all values, which can be many times as large as the request.
//!
//! A field may have the name from the schema or its lowerCamelCase form. Unknown fields and unknown names of enum values
//! are ignored. Numbers may be strings, and bytes are base64.

use std::fmt;

use base64::Engine;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::schema::{Field, Kind, Message};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::numbers;

/// Converts the text of a JSON object to an encoded message.
///
/// # Errors
/// The reason why the text is not a message of this type.
pub fn message(of: &'static Message, json: &[u8]) -> Result<Vec<u8>, String> {
    let json = std::str::from_utf8(json).map_err(|_| "the text is not UTF-8".to_owned())?;
    // Numbers such as `1.0` and `1e3` are rare, so only a refused text is searched for them.
    encode(of, json)
        .or_else(|refusal| numbers::as_integers(json).map_or(Err(refusal), |json| encode(of, &json)))
}

fn encode(of: &'static Message, json: &str) -> Result<Vec<u8>, String> {
    let mut encoded = Vec::with_capacity(json.len());
    let mut deserializer = serde_json::Deserializer::from_str(json);
    let object = Object { of, encoded: &mut encoded };
    deserializer.deserialize_any(object).map_err(|error| error.to_string())?;
    Ok(encoded)
}

/// Appends the fields of a JSON object to an encoded message.
struct Object<'a> {
    of: &'static Message,
    encoded: &'a mut Vec<u8>,
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    /// The library's own error would repeat the whole text.
    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        Err(E::custom(format_args!("invalid type: string {}, expected an object", Quoted(value))))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut numbers = Vec::new();
        let mut oneofs = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            let has_name = |field: &&Field| field.name == name || field.json_name == name;
            let Some(field) = self.of.fields.iter().find(has_name) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if numbers.contains(&field.number) {
                return Err(A::Error::custom(format_args!("duplicate field {name:?}")));
            }
            numbers.push(field.number);
            let is_set = map.next_value_seed(Value { field, in_list: false, encoded: self.encoded })?;
            if let Some(oneof) = field.oneof.filter(|_| is_set) {
                if oneofs.contains(&oneof) {
                    return Err(A::Error::custom(format_args!("{name:?}: oneof {oneof} is already set")));
                }
                oneofs.push(oneof);
            }
        }
        Ok(())
    }
}

/// The beginning of a client's text, for an error. Escapes would make the whole text many times as long.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = observe::audit::shortened(self.0);
        write!(f, "{shown:?}{}", if shown.len() < self.0.len() { "…" } else { "" })
    }
}

/// Appends a field with its value. Returns false if the value is `null`, which means that the field is not set.
struct Value<'a> {
    field: &'static Field,
    in_list: bool,
    encoded: &'a mut Vec<u8>,
}

impl Value<'_> {
    /// Fails if the value is not allowed here, because the field is a list.
    fn single<E: Error>(&self, value: impl fmt::Display) -> Result<(), E> {
        match self.field.is_list && !self.in_list {
            true => Err(self.invalid(value)),
            false => Ok(()),
        }
    }

    fn invalid<E: Error>(&self, value: impl fmt::Display) -> E {
        E::custom(format_args!("invalid value for field {}: {value}", self.field.json_name))
    }

    fn put_varint(self, value: u64) {
        // Protobuf omits default values, except in a list or a oneof.
        if value != 0 || self.in_list || self.field.oneof.is_some() {
            encode_key(self.field.number, WireType::Varint, self.encoded);
            encode_varint(value, self.encoded);
        }
    }

    fn put_bytes(self, value: &[u8]) {
        let is_message = matches!(self.field.kind, Kind::Message(_));
        if !value.is_empty() || is_message || self.in_list || self.field.oneof.is_some() {
            encode_key(self.field.number, WireType::LengthDelimited, self.encoded);
            encode_varint(value.len() as u64, self.encoded);
            self.encoded.extend_from_slice(value);
        }
    }

    /// Appends an integer. Negative numbers are encoded as 64 bits, also those of 32 bits.
    fn put_integer<E: Error>(self, number: i128) -> Result<bool, E> {
        self.single(number)?;
        let fits = match self.field.kind {
            Kind::Int64 => i64::try_from(number).is_ok(),
            Kind::Uint64 => u64::try_from(number).is_ok(),
            Kind::Int32 | Kind::Enum(_) => i32::try_from(number).is_ok(),
            Kind::Uint32 => u32::try_from(number).is_ok(),
            Kind::Bool | Kind::String | Kind::Bytes | Kind::Message(_) => false,
        };
        if !fits {
            return Err(self.invalid(number));
        }
        self.put_varint(number as u64);
        Ok(true)
    }
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = bool;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a value of the field {}", self.field.json_name)
    }

    fn visit_unit<E: Error>(self) -> Result<bool, E> {
        if self.in_list { Err(self.invalid("null")) } else { Ok(false) }
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<bool, E> {
        self.single(value)?;
        if !matches!(self.field.kind, Kind::Bool) {
            return Err(self.invalid(value));
        }
        self.put_varint(u64::from(value));
        Ok(true)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<bool, E> {
        self.put_integer(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<bool, E> {
        self.put_integer(value.into())
    }

    /// The value may be rounded, so it is never used.
    fn visit_f64<E: Error>(self, value: f64) -> Result<bool, E> {
        Err(self.invalid(value))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<bool, E> {
        self.single(Quoted(value))?;
        match self.field.kind {
            Kind::String => self.put_bytes(value.as_bytes()),
            Kind::Bytes => {
                let Some(decoded) = base64(value) else { return Err(self.invalid("not base64")) };
                self.put_bytes(&decoded);
            }
            Kind::Enum(values) => {
                if let Some((_, number)) = values.iter().find(|(name, _)| *name == value) {
                    return self.put_integer((*number).into());
                }
            }
            _ => match numbers::integer(value) {
                Some(number) => return self.put_integer(number),
                None => return Err(self.invalid(Quoted(value))),
            },
        }
        Ok(true)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<bool, A::Error> {
        if !self.field.is_list || self.in_list {
            return Err(self.invalid("a list"));
        }
        let Value { field, encoded, .. } = self;
        while values.next_element_seed(Value { field, in_list: true, encoded: &mut *encoded })?.is_some() {}
        Ok(true)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<bool, A::Error> {
        self.single("an object")?;
        let Kind::Message(of) = self.field.kind else { return Err(self.invalid("an object")) };
        let mut encoded = Vec::new();
        Object { of, encoded: &mut encoded }.visit_map(map)?;
        self.put_bytes(&encoded);
        Ok(true)
    }
}

/// Decodes base64 with the standard alphabet or the one for URLs. The padding may be missing, but not a part of it.
///
/// Line ends are skipped. But as in etcd, they count for the length, which decides whether padding is expected.
fn base64(text: &str) -> Option<Vec<u8>> {
    let padding = match text.len() % 4 {
        0 => DecodePaddingMode::RequireCanonical,
        _ => DecodePaddingMode::RequireNone,
    };
    let config =
        GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true).with_decode_padding_mode(padding);
    let decode = |text: &str| {
        let with = |alphabet| GeneralPurpose::new(alphabet, config).decode(text).ok();
        with(&alphabet::STANDARD).or_else(|| with(&alphabet::URL_SAFE))
    };
    decode(text).or_else(|| decode(&text.replace(['\r', '\n'], "")))
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use proto::etcdserverpb::compare::TargetUnion;
    use proto::schema::METHODS;

    use super::*;

    fn request<M: prost::Message + Default>(path: &str, json: &str) -> Result<M, String> {
        let method = METHODS.iter().find(|method| method.path == path).expect("a method");
        Ok(M::decode(&*message(method.request, json.as_bytes())?).expect("a valid message"))
    }

    fn range(json: &str) -> Result<pb::RangeRequest, String> {
        request("/etcdserverpb.KV/Range", json)
    }

    #[test]
    fn names_numbers_enums_and_bytes_may_have_several_forms() {
        let want = pb::RangeRequest {
            key: "a?~".into(),
            limit: 100,
            sort_order: pb::range_request::SortOrder::Descend.into(),
            ..Default::default()
        };
        for json in [
            r#"{"key":"YT9+","limit":100,"sort_order":"DESCEND"}"#,
            r#"{"key":"YT9-","limit":"100","sortOrder":2}"#,
            r#"{"key":"YT9+","limit":1e2,"sortOrder":2.0,"sort_target":"NONSENSE","x":[{"y":null}]}"#,
            r#"{"key":"YT9+","limit":"100.0","sortOrder":"DESCEND","revision":null} rest"#,
        ] {
            assert_eq!(range(json).as_ref(), Ok(&want), "{json}");
        }
        assert_eq!(range(r#"{"key":"YQ"}"#).expect("no padding is fine").key, "a");
        assert_eq!(
            range(r#"{"limit":-1,"sort_order":-1}"#).map(|range| (range.limit, range.sort_order)),
            Ok((-1, -1))
        );
    }

    #[test]
    fn wrong_values_are_refused() {
        for json in [
            r#"{"key":"YQ==","key":"YQ=="}"#,
            r#"{"key":"YQ="}"#,
            r#"{"key":"Y"}"#,
            r#"{"key":1}"#,
            r#"{"limit":1.5}"#,
            r#"{"limit":" 1"}"#,
            r#"{"limit":""}"#,
            r#"{"limit":9223372036854775808}"#,
            r#"{"limit":true}"#,
            r#"{"limit":[1]}"#,
            r#"{"limit":{}}"#,
            r#"{"sort_order":2147483648}"#,
            r#"{"serializable":"true"}"#,
            r#"{"key":"YQ==""#,
            "[]",
            "null",
            "",
        ] {
            assert!(range(json).is_err(), "{json}");
        }
    }

    /// Regression: the error repeated the text with escapes, up to six times as long.
    #[test]
    fn the_error_for_a_long_string_instead_of_an_object_is_short() {
        assert!(range(&format!("\"{}\"", "\x7f".repeat(100_000))).expect_err("no object").len() < 2000);
    }

    /// A zero is encoded in a oneof, and omitted elsewhere.
    #[test]
    fn lists_and_oneofs_keep_default_values() {
        let txn = |json| request::<pb::TxnRequest>("/etcdserverpb.KV/Txn", json);
        let compare = txn(r#"{"compare":[{"create_revision":0,"version":null},{}]}"#).expect("valid").compare;
        assert_eq!(compare.len(), 2);
        assert_eq!(compare[0].target_union, Some(TargetUnion::CreateRevision(0)));
        assert!(txn(r#"{"compare":[{"create_revision":0,"version":0}]}"#).is_err());
        assert!(txn(r#"{"compare":[null]}"#).is_err());
        assert!(txn(r#"{"compare":{}}"#).is_err());
    }

    /// Regression: such numbers were rounded to 53 bits, so a lease got another ID.
    #[test]
    fn numbers_with_a_point_or_an_exponent_are_exact() {
        for number in ["7.587866981219e+18", "7587866981219000000.0", r#""7.587866981219E18""#] {
            let limit = range(&format!(r#"{{"x":"1.0\"","limit":{number}}}"#)).map(|range| range.limit);
            assert_eq!(limit, Ok(7_587_866_981_219_000_000), "{number}");
        }
        assert!(range(r#"{"limit":9007199254740993.5}"#).is_err());
    }

    #[test]
    fn line_ends_in_base64_are_accepted_as_by_etcd() {
        for (text, key) in
            [("YWJj\n", Some("abc")), ("YQ\r\n==\r\n", Some("a")), ("YQ==\n", None), ("YWI\n", None)]
        {
            assert_eq!(base64(text), key.map(Vec::from), "{text:?}");
        }
    }
}
