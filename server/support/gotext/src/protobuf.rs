//! Splits a protobuf message into its fields, without a schema. It accepts what Go accepts, which is more than prost does.

/// The reason why bytes are no message. Positions count from the start of the message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes end inside a field.
    #[error("the value ends inside the field that begins at byte {at}")]
    Truncated {
        /// The start of the field.
        at: usize,
    },
    /// A varint is longer than ten bytes.
    #[error("the number at byte {at} is longer than ten bytes")]
    Overlong {
        /// The start of the number.
        at: usize,
    },
    /// The field number or the wire type is invalid.
    #[error("no field can begin at byte {at}: {tag} is not a valid tag")]
    BadTag {
        /// The start of the field.
        at: usize,
        /// The tag: field number and wire type.
        tag: u64,
    },
}

/// The value of a field, by its wire type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    /// An integer or a boolean.
    Varint(u64),
    /// Eight bytes, such as a double.
    Fixed64(u64),
    /// Four bytes.
    Fixed32(u32),
    /// A string, bytes, a message, or a packed list.
    Bytes(&'a [u8]),
}

/// An iterator over the fields of a message.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
    is_lenient: bool,
}

/// The fields of the message in these bytes.
pub fn fields(bytes: &[u8]) -> Fields<'_> {
    Fields { bytes, at: 0, is_lenient: false }
}

/// Iterates over the integers of a packed list.
pub fn varints(bytes: &[u8]) -> impl Iterator<Item = Result<u64, Error>> {
    let mut list = fields(bytes);
    std::iter::from_fn(move || {
        if list.at >= bytes.len() {
            return None;
        }
        let number = list.varint(list.at);
        if number.is_err() {
            list.at = bytes.len();
        }
        Some(number)
    })
}

impl<'a> Fields<'a> {
    /// Leaves out groups, and fields with an invalid number. Go can keep both as unknown fields. Otherwise each is an error.
    #[must_use]
    pub fn lenient(self) -> Self {
        Self { is_lenient: true, ..self }
    }

    fn varint(&mut self, field: usize) -> Result<u64, Error> {
        let start = self.at;
        let mut value = 0;
        for shift in (0..70).step_by(7) {
            let byte = *self.bytes.get(self.at).ok_or(Error::Truncated { at: field })?;
            self.at += 1;
            // Only one bit of the tenth byte fits. Go ignores the others too.
            value |= u64::from(byte & 0x7f).checked_shl(shift).unwrap_or(0);
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Error::Overlong { at: start })
    }

    fn take(&mut self, count: u64, field: usize) -> Result<&'a [u8], Error> {
        let rest = &self.bytes[self.at..];
        let taken = usize::try_from(count).ok().and_then(|count| rest.get(..count));
        let taken = taken.ok_or(Error::Truncated { at: field })?;
        self.at += taken.len();
        Ok(taken)
    }

    fn array<const N: usize>(&mut self, field: usize) -> Result<[u8; N], Error> {
        let taken = self.take(N as u64, field)?;
        Ok(taken.try_into().expect("as many were asked for"))
    }

    /// The next field outside all groups. `None`: the message ends.
    fn field(&mut self) -> Result<Option<(u32, Value<'a>)>, Error> {
        let start = self.at;
        let mut open_groups = 0;
        while self.at < self.bytes.len() {
            match self.token(&mut open_groups)? {
                Some(field) if open_groups == 0 => return Ok(Some(field)),
                _ => {}
            }
        }
        if open_groups == 0 { Ok(None) } else { Err(Error::Truncated { at: start }) }
    }

    /// `None`: a group begins or ends, or the field is left out.
    fn token(&mut self, open_groups: &mut usize) -> Result<Option<(u32, Value<'a>)>, Error> {
        let at = self.at;
        let tag = self.varint(at)?;
        let number = u32::try_from(tag >> 3).ok().filter(|number| (1..1 << 29).contains(number));
        if number.is_none() && !self.is_lenient {
            return Err(Error::BadTag { at, tag });
        }
        let value = match tag & 7 {
            0 => Value::Varint(self.varint(at)?),
            1 => Value::Fixed64(u64::from_le_bytes(self.array(at)?)),
            2 => {
                let length = self.varint(at)?;
                Value::Bytes(self.take(length, at)?)
            }
            5 => Value::Fixed32(u32::from_le_bytes(self.array(at)?)),
            3 if self.is_lenient => {
                *open_groups += 1;
                return Ok(None);
            }
            4 if *open_groups > 0 => {
                *open_groups -= 1;
                return Ok(None);
            }
            _ => return Err(Error::BadTag { at, tag }),
        };
        Ok(number.map(|number| (number, value)))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u32, Value<'a>), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let field = self.field();
        if field.is_err() {
            self.at = self.bytes.len();
        }
        field.transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<(u32, Value<'_>)>, Error> {
        fields(bytes).collect()
    }

    #[test]
    fn reads_every_wire_type() {
        let bytes = b"\x08\x96\x01\x11\x01\0\0\0\0\0\0\0\x1a\x02hi\x25\x02\0\0\0";
        let found = [
            (1, Value::Varint(150)),
            (2, Value::Fixed64(1)),
            (3, Value::Bytes(b"hi")),
            (4, Value::Fixed32(2)),
        ];
        assert_eq!(read(bytes).unwrap(), found);
    }

    #[test]
    fn groups_are_skipped_on_request() {
        let found: Result<Vec<_>, _> =
            fields(b"\x0b\x08\x01\x13\x14\x0c\x10\x02\x0b\x0c").lenient().collect();
        assert_eq!(found, Ok(vec![(2, Value::Varint(2))]));
        assert_eq!(fields(b"\x0b\x08\x01").lenient().next(), Some(Err(Error::Truncated { at: 0 })));
    }

    #[test]
    fn invalid_numbers_are_skipped_on_request() {
        // The number 2^30, and the number 0 in a group.
        let bytes = b"\x80\x80\x80\x80\x20\x01\x0b\x00\x01\x0c\x10\x02";
        let found: Result<Vec<_>, _> = fields(bytes).lenient().collect();
        assert_eq!(found, Ok(vec![(2, Value::Varint(2))]));
        assert_eq!(read(bytes), Err(Error::BadTag { at: 0, tag: 1 << 33 }));
    }

    #[test]
    fn errors_contain_the_position() {
        assert_eq!(read(b"\x08\x01\x1a\x05hi"), Err(Error::Truncated { at: 2 }));
        assert_eq!(read(b"\x08\x01\x80"), Err(Error::Truncated { at: 2 }));
        assert_eq!(read(b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"), Err(Error::Overlong { at: 1 }));
        assert_eq!(read(b"\x0b"), Err(Error::BadTag { at: 0, tag: 11 }));
        assert_eq!(read(b"\x00\x01"), Err(Error::BadTag { at: 0, tag: 0 }));
        assert_eq!(read(b"\x1a\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"), Err(Error::Truncated { at: 0 }));
    }
}
