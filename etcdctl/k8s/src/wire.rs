//! Reads single fields of a message.

pub use gotext::protobuf::{Error, Value, fields, varints};

/// Why a value cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are no protobuf message.
    #[error(transparent)]
    Wire(#[from] gotext::protobuf::Error),
    /// The messages are nested too deeply.
    #[error("messages are nested more than {} deep", crate::DEPTH_MAX)]
    TooDeep,
    /// The value is marked as JSON but is not valid JSON.
    #[error("the value is not valid JSON: {0}")]
    Json(String),
    /// The value is marked as compressed, but cannot be unpacked.
    #[error("the compressed value {0}")]
    Compressed(&'static str),
}

/// The last value of a string or bytes field. Empty if the field is missing.
pub fn last_bytes(message: &[u8], number: u32) -> Result<&[u8], DecodeError> {
    let mut last: &[u8] = &[];
    for field in fields(message) {
        if let (found, Value::Bytes(bytes)) = field?
            && found == number
        {
            last = bytes;
        }
    }
    Ok(last)
}

/// The last value of an integer field. 0 if the field is missing.
pub fn last_int(message: &[u8], number: u32) -> Result<i64, DecodeError> {
    let mut last = 0;
    for field in fields(message) {
        if let (found, Value::Varint(value)) = field?
            && found == number
        {
            last = value.cast_signed();
        }
    }
    Ok(last)
}
