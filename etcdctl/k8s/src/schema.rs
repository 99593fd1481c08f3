//! The schema of Kubernetes' built-in kinds: number, name and type of each field.
//!
//! `tests/kube/schema` generates `schema.txt` from Kubernetes' Go types. The file is parsed when it is first needed.
//! If a newer Kubernetes removes lines from it, move them to `dropped.txt`.
//! Each field is a line with its number, its JSON name and its type:
//!
//! ```text
//!   kind apps/v1 Deployment apps/v1.Deployment
//!   type core/v1.Volume
//!   1 name string
//!   2 . core/v1.VolumeSource                 `.`   an embedded type: its fields belong to the outer object
//!   type meta/v1.ObjectMeta
//!   8 creationTimestamp?0 @time              `?`   left out if empty   `0`  also if null
//!   10 deletionGracePeriodSeconds? *int      `*`   optional
//!   13 ownerReferences? []meta/v1.…          `[]`  a list   `map:`  a map with string keys
//! ```

use std::collections::HashMap;
use std::sync::OnceLock;

/// The kinds and types of one version of Kubernetes.
#[derive(Debug)]
pub struct Schema {
    kinds: HashMap<(&'static str, &'static str), &'static str>,
    types: HashMap<&'static str, Vec<Field>>,
}

/// A field of a type.
#[derive(Debug)]
pub struct Field {
    /// The protobuf field number.
    pub number: u32,
    /// The JSON name. `None` for an embedded type: its fields belong to the outer object.
    pub name: Option<&'static str>,
    /// Whether to leave out the field if it is missing, zero or empty (`omitempty` in Go).
    pub omit_empty: bool,
    /// Whether to leave out the field if it is null (`omitzero` in Go). Only special types have this.
    pub omit_zero: bool,
    /// The type.
    pub field_type: FieldType,
}

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldType {
    /// One value. If it is missing in the message, it has its zero value.
    One(Type),
    /// An optional value.
    Optional(Type),
    /// A list.
    List(Type),
    /// A map with string keys.
    Map(Type),
}

/// The type of a value: of a field, of a list element or of a map value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// Text.
    String,
    /// An integer of 32 or 64 bits.
    Int,
    /// True or false.
    Bool,
    /// A floating point number.
    Double,
    /// Bytes. They are base64 in JSON.
    Bytes,
    /// A message with this type name.
    Message(&'static str),
    /// A time with seconds.
    Time,
    /// A time with microseconds.
    MicroTime,
    /// A quantity such as `500m`.
    Quantity,
    /// A number or a text.
    IntOrString,
    /// Embedded JSON.
    Json,
    /// A message with a list of strings.
    Strings,
    /// A JSON schema or a list of JSON schemas.
    SchemaOrArray(&'static str),
    /// A JSON schema or a boolean.
    SchemaOrBool(&'static str),
    /// A JSON schema or a list of strings.
    SchemaOrStrings(&'static str),
}

/// The schema that is built into the program.
pub fn builtin() -> &'static Schema {
    static BUILTIN: OnceLock<Schema> = OnceLock::new();
    BUILTIN.get_or_init(|| {
        Schema::parse(concat!(include_str!("schema.txt"), include_str!("dropped.txt")))
            .expect("the table is read by this file's tests")
    })
}

impl Schema {
    fn parse(text: &'static str) -> Option<Self> {
        let mut schema = Self { kinds: HashMap::new(), types: HashMap::new() };
        let mut fields = None;
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let mut words = line.split(' ');
            match words.next()? {
                "kind" => {
                    schema.kinds.insert((words.next()?, words.next()?), words.next()?);
                }
                "type" => fields = Some(schema.types.entry(words.next()?).or_default()),
                number => {
                    let field = field(number.parse().ok()?, words.next()?, words.next()?)?;
                    fields.as_mut()?.push(field);
                }
            }
        }
        Some(schema)
    }

    /// The type of a kind's objects.
    pub fn kind(&self, api_version: &str, kind: &str) -> Option<&'static str> {
        self.kinds.get(&(api_version, kind)).copied()
    }

    /// The fields of a type.
    pub fn fields(&self, type_name: &str) -> &[Field] {
        self.types.get(type_name).map_or(&[], Vec::as_slice)
    }
}

fn field(number: u32, name: &'static str, field_type: &'static str) -> Option<Field> {
    let (name, omit_zero) =
        name.strip_suffix('0').filter(|rest| rest.ends_with('?')).map_or((name, false), |rest| (rest, true));
    let (name, omit_empty) = name.strip_suffix('?').map_or((name, false), |rest| (rest, true));
    let field_type = match (
        field_type.strip_prefix('*'),
        field_type.strip_prefix("[]"),
        field_type.strip_prefix("map:"),
    ) {
        (Some(inner), _, _) => FieldType::Optional(Type::parse(inner)?),
        (_, Some(inner), _) => FieldType::List(Type::parse(inner)?),
        (_, _, Some(inner)) => FieldType::Map(Type::parse(inner)?),
        _ => FieldType::One(Type::parse(field_type)?),
    };
    Some(Field { number, name: (name != ".").then_some(name), omit_empty, omit_zero, field_type })
}

impl Type {
    fn parse(text: &'static str) -> Option<Self> {
        let (name, inner) = match text.strip_suffix(')').and_then(|text| text.split_once('(')) {
            Some((name, inner)) => (name, inner),
            None => (text, ""),
        };
        Some(match name {
            "string" => Self::String,
            "int" => Self::Int,
            "bool" => Self::Bool,
            "double" => Self::Double,
            "bytes" => Self::Bytes,
            "@time" => Self::Time,
            "@microtime" => Self::MicroTime,
            "@quantity" => Self::Quantity,
            "@intorstring" => Self::IntOrString,
            "@json" => Self::Json,
            "@strings" => Self::Strings,
            "@schemaorarray" => Self::SchemaOrArray(inner),
            "@schemaorbool" => Self::SchemaOrBool(inner),
            "@schemaorstrings" => Self::SchemaOrStrings(inner),
            name if name.contains('.') && !name.starts_with(['@', '*', '[']) => Self::Message(name),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_schema_is_complete() {
        let schema = builtin();
        assert!(schema.kinds.len() > 150);
        assert!(schema.kinds.values().all(|name| schema.types.contains_key(name)));
        for field in schema.types.values().flatten() {
            let (FieldType::One(field_type)
            | FieldType::Optional(field_type)
            | FieldType::List(field_type)
            | FieldType::Map(field_type)) = field.field_type;
            if let Type::Message(name)
            | Type::SchemaOrArray(name)
            | Type::SchemaOrBool(name)
            | Type::SchemaOrStrings(name) = field_type
            {
                assert!(schema.types.contains_key(name), "{name}");
            }
        }
    }

    #[test]
    fn dropped_kinds_and_fields_stay_known() {
        assert!(builtin().kind("scheduling.k8s.io/v1alpha2", "PodGroup").is_some());
        let numbers: Vec<u32> =
            builtin().fields("resource/v1.Device").iter().map(|field| field.number).collect();
        assert!(numbers.contains(&13) && numbers.contains(&14), "{numbers:?}");
        assert!(builtin().fields("core/v1.PodStatus").iter().any(|field| field.name == Some("volumeHealth")));
    }

    #[test]
    fn parses_a_field() {
        let field = field(8, "creationTimestamp?0", "@time").unwrap();
        assert_eq!((field.name, field.omit_empty, field.omit_zero), (Some("creationTimestamp"), true, true));
        assert_eq!(super::field(2, ".", "a/v1.B").unwrap().name, None);
        assert_eq!(super::field(2, "x10", "map:bytes").unwrap().field_type, FieldType::Map(Type::Bytes));
        assert!(super::field(2, "x", "map:[]bytes").is_none());
    }
}
