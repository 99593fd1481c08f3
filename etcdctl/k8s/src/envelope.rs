//! Recognizes the storage format of a value by its first bytes.

use serde_json::{Map, Value as Json, json};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::object::Reader;
use crate::wire::{self, DecodeError};
use crate::{compressed, dump, schema, special};

/// The first bytes of protobuf values.
const PROTOBUF: &[u8] = b"k8s\0";
/// The first bytes of encrypted values.
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// The first bytes of CBOR values: the tag for self-described CBOR.
const CBOR: &[u8] = b"\xd9\xd9\xf7";

/// A decoded value.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    /// The storage format.
    pub form: Form,
    /// The object, with sorted keys. Null if the format has no object.
    pub object: Json,
}

/// The storage format of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Form {
    /// Protobuf, of a kind in the schema.
    Protobuf,
    /// Protobuf, of another kind. The object has `apiVersion`, `kind`, and the fields by number under `$fields`.
    ProtobufOfUnknownKind,
    /// A JSON object.
    Json,
    /// Encrypted. There is no object.
    Encrypted {
        /// The provider, as in `EncryptionConfiguration`: `aescbc`, `aesgcm`, `secretbox`, `kms`.
        provider: String,
        /// The version of the provider's format.
        version: String,
        /// The name of the key, or of the KMS plugin.
        key: String,
    },
    /// CBOR. It is not decoded, so there is no object.
    Cbor,
    /// Text, which Kubernetes stores in a few keys. There is no object.
    Text,
    /// Any other bytes. There is no object.
    Bytes,
}

/// Decodes a value that an apiserver stored.
///
/// Fails only if the value begins like a Kubernetes format but is damaged. Values from other programs are
/// [`Form::Text`] or [`Form::Bytes`].
pub fn decode(value: &[u8]) -> Result<Decoded, DecodeError> {
    if value.starts_with(compressed::PREFIX) { plain(&compressed::unpack(value)?) } else { plain(value) }
}

/// Returns true if the value has one of the formats in which an apiserver stores objects.
pub fn is_stored_object(value: &[u8]) -> bool {
    if [PROTOBUF, ENCRYPTED, compressed::PREFIX].iter().any(|prefix| value.starts_with(prefix)) {
        return true;
    }
    let has_fields = |object: &Json| {
        [&object["apiVersion"], &object["kind"], &object["metadata"]["uid"]].into_iter().all(Json::is_string)
    };
    value.starts_with(b"{") && serde_json::from_slice(value).is_ok_and(|object| has_fields(&object))
}

/// The provider and the key of an encrypted value, such as `aesgcm:v1:key1`. With KMS v2, the key's ID follows.
pub fn encryption_key(value: &[u8]) -> Option<String> {
    let rest = value.strip_prefix(ENCRYPTED)?;
    let Form::Encrypted { provider, version, key } = encrypted(rest) else { return None };
    let name = format!("{provider}:{version}:{key}");
    if !name.starts_with("kms:v2:") {
        return Some(name);
    }
    // The second field of the message `EncryptedObject`.
    let id = wire::last_bytes(rest.get(name.len() + 1..).unwrap_or_default(), 2).unwrap_or_default();
    Some(format!("{name}:{}", String::from_utf8_lossy(id)))
}

/// Decodes a value that is not compressed.
fn plain(value: &[u8]) -> Result<Decoded, DecodeError> {
    if let Some(envelope) = value.strip_prefix(PROTOBUF) {
        return unknown(envelope);
    }
    let without = |form| Ok(Decoded { form, object: Json::Null });
    if let Some(rest) = value.strip_prefix(ENCRYPTED) {
        return without(encrypted(rest));
    }
    if value.starts_with(CBOR) {
        return without(Form::Cbor);
    }
    if value.trim_ascii_start().starts_with(b"{")
        && let Ok(object) = serde_json::from_slice(value)
    {
        return Ok(Decoded { form: Form::Json, object: special::whole_numbers(object) });
    }
    let is_text = std::str::from_utf8(value)
        .is_ok_and(|text| text.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\t' | '\r')));
    without(if is_text { Form::Text } else { Form::Bytes })
}

/// Decodes `runtime.Unknown`, the message that contains every object.
fn unknown(envelope: &[u8]) -> Result<Decoded, DecodeError> {
    let type_meta = wire::last_bytes(envelope, 1)?;
    let text = |message, number| {
        wire::last_bytes(message, number).map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    };
    let api_version = text(type_meta, 1)?;
    let kind = text(type_meta, 2)?;
    let raw = wire::last_bytes(envelope, 2)?;
    let encoding: String = text(envelope, 3)?;
    let content: String = text(envelope, 4)?;
    let (form, mut object) = if !encoding.is_empty() {
        // Apiservers do not use encodings. The bytes must not be decoded as something that they are not.
        let raw = json!({ "$contentEncoding": encoding, "$bytes": STANDARD.encode(raw) });
        (Form::ProtobufOfUnknownKind, raw)
    } else if content == "application/json" {
        let object = serde_json::from_slice(raw).map_err(|error| DecodeError::Json(error.to_string()))?;
        (Form::Json, special::whole_numbers(object))
    } else {
        let schema = schema::builtin();
        match schema.kind(&api_version, &kind) {
            Some(name) => (Form::Protobuf, Reader { schema, depth: 0 }.object(name, raw)?.into()),
            None => (Form::ProtobufOfUnknownKind, json!({ "$fields": dump::message(raw, 0)? })),
        }
    };
    let fields: Option<&mut Map<_, _>> = object.as_object_mut();
    if let Some(fields) = fields {
        for (name, value) in [("apiVersion", api_version), ("kind", kind)] {
            if !value.is_empty() {
                fields.insert(name.to_owned(), value.into());
            }
        }
    }
    Ok(Decoded { form, object })
}

/// Parses `provider:version:key:`. The encrypted data follows.
fn encrypted(rest: &[u8]) -> Form {
    let mut words = rest.splitn(4, |byte| *byte == b':');
    let mut word = || {
        // If a part is missing, this may be encrypted data: ignores everything that is not printable.
        let word = words.next().filter(|word| word.iter().all(u8::is_ascii_graphic));
        word.map_or_else(String::new, |word| String::from_utf8_lossy(word).into_owned())
    };
    Form::Encrypted { provider: word(), version: word(), key: word() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(value: &[u8]) -> Form {
        decode(value).unwrap().form
    }

    #[test]
    fn recognizes_storage_formats() {
        assert_eq!(form(b"{\"kind\":\"Gizmo\"}\n"), Form::Json);
        assert_eq!(form(b"{\"kind\":"), Form::Text);
        assert_eq!(form(b"17"), Form::Text);
        assert_eq!(form(b""), Form::Text);
        assert_eq!(form(b"\xd9\xd9\xf7\xa0"), Form::Cbor);
        assert_eq!(form(b"a\0"), Form::Bytes);
        assert_eq!(form(b"k8s\0"), Form::ProtobufOfUnknownKind);
    }

    #[test]
    fn reads_the_encryption_provider() {
        let of = |provider: &str, version: &str, key: &str| Form::Encrypted {
            provider: provider.into(),
            version: version.into(),
            key: key.into(),
        };
        assert_eq!(form(b"k8s:enc:aescbc:v1:key1:\x17::\xff"), of("aescbc", "v1", "key1"));
        assert_eq!(form(b"k8s:enc:kms:v2:vault:\n\x01"), of("kms", "v2", "vault"));
        assert_eq!(form(b"k8s:enc:\xff"), of("", "", ""));
        assert_eq!(encryption_key(b"k8s:enc:aescbc:v1:key1:\x17").unwrap(), "aescbc:v1:key1");
        assert_eq!(encryption_key(b"k8s:enc:kms:v2:vault:\n\x01x\x12\x02id").unwrap(), "kms:v2:vault:id");
    }

    #[test]
    fn decodes_unknown_kinds_by_number() {
        let value = b"k8s\0\x0a\x0b\x0a\x02x/\x12\x05Gizmo\x12\x07\x0a\x03abc\x10\x01\x1a\0\"\0";
        let decoded = decode(value).unwrap();
        assert_eq!(decoded.form, Form::ProtobufOfUnknownKind);
        assert_eq!(
            decoded.object,
            json!({"apiVersion": "x/", "kind": "Gizmo", "$fields": {"1": ["abc"], "2": [1]}})
        );
    }

    #[test]
    fn refuses_damaged_values() {
        assert_eq!(decode(b"k8s\0\x0a\x05"), Err(wire::Error::Truncated { at: 0 }.into()));
    }
}
