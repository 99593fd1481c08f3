//! Compressed commands. One member compresses a command, and it stays so between the members and in their logs.
//!
//! ```text
//!   key of field 22 │ length of the rest │ length of the command, 4 bytes, little endian │ LZ4 block
//! ```
//!
//! An older build reads this as a command without a known operation, and stops.

use bytes::Bytes;
use lz4_flex::block;
use prost::encoding::{decode_varint, encode_varint};
use proto::peer::MESSAGE_BYTES_MAX;

use crate::Fault;

/// The first bytes of a compressed command. No other command begins with them.
const KEY: [u8; 2] = [0xb2, 0x01];
/// Only commands of these lengths are compressed. Shorter ones gain little, and longer ones would block a thread that serves
/// other clients.
pub const LENGTHS: std::ops::RangeInclusive<usize> = 2 << 10..=256 << 10;

/// Compresses an encoded command, unless that saves less than an eighth.
pub fn compress(command: Bytes) -> Bytes {
    let block = block::compress_prepend_size(&command);
    if block.len() > command.len() / 8 * 7 {
        return command;
    }
    let mut head = KEY.to_vec();
    encode_varint(block.len() as u64, &mut head);
    [head, block].concat().into()
}

/// The encoded command, whether or not it is compressed.
///
/// # Errors
/// When the compressed bytes are invalid.
pub fn expand(command: Bytes) -> Result<Bytes, Fault> {
    let Some(rest) = command.strip_prefix(&KEY) else { return Ok(command) };
    expand_field(rest).map(Bytes::from).ok_or_else(|| Fault::Corrupt {
        what: "log entry",
        detail: format!("a command of {} bytes does not decompress", command.len()),
    })
}

fn expand_field(mut field: &[u8]) -> Option<Vec<u8>> {
    decode_varint(&mut field).ok().filter(|len| *len == field.len() as u64)?;
    let (len, block) = block::uncompressed_size(field).ok().filter(|(len, _)| *len <= MESSAGE_BYTES_MAX)?;
    block::decompress(block, len).ok().filter(|command| command.len() == len)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use proto::command::Command;

    use super::*;

    /// Logs and archives contain such bytes.
    #[test]
    fn the_format_stays() {
        let stored = Bytes::from_static(b"\xb2\x01\x10\x28\0\0\0\x1fa\x01\0\x0e\x60aaaaaa");
        assert_eq!(expand(stored.clone()).unwrap(), "a".repeat(40));
        assert_eq!(Command::decode(stored), Ok(Command::default()), "an older build finds no operation");
    }

    proptest! {
        #[test]
        fn a_command_comes_back_unless_it_is_cut(word in "[a-z]{1,40}", times in 1..200_usize, cut in 1..9_usize) {
            let command = Bytes::from(word.repeat(times));
            let compressed = compress(command.clone());
            prop_assert_eq!(&expand(compressed.clone()).unwrap(), &command);
            prop_assert!(compressed.len() <= command.len());
            if times > 100 {
                prop_assert!(expand(compressed.slice(..compressed.len() - cut)).is_err());
            }
        }
    }
}
