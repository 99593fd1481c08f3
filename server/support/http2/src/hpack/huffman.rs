//! The Huffman code for texts (RFC 7541, appendix B).

use std::sync::LazyLock;

use super::Undecodable;

/// The length of each byte's code, in bits. The codes follow from the lengths: shorter codes come first, and bytes with
/// equal lengths have ascending codes.
#[rustfmt::skip]
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
    28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
    5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
    6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
    21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
    19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

/// All bytes with codes of one length.
struct Group {
    length: u32,
    /// The first code of this length, and the first one after them. Both begin at the highest of 32 bits.
    first: u32,
    end: u32,
    bytes: Vec<u8>,
}

static GROUPS: LazyLock<Vec<Group>> = LazyLock::new(|| {
    let mut groups = Vec::new();
    let mut next = 0;
    for length in 5..=30 {
        let bytes: Vec<u8> = (0..=255).filter(|byte| LENGTHS[usize::from(*byte)] == length).collect();
        if !bytes.is_empty() {
            let length = u32::from(length);
            let first = next;
            next += (bytes.len() as u32) << (32 - length);
            groups.push(Group { length, first, end: next, bytes });
        }
    }
    groups
});

/// Appends the decoded text to `into`.
///
/// # Errors
/// When the code is invalid.
pub fn decode(text: &[u8], into: &mut Vec<u8>) -> Result<(), Undecodable> {
    let groups = &*GROUPS;
    let mut text = text.iter();
    // The next bits of the text are the lowest `have` bits of `bits`.
    let mut bits = 0u64;
    let mut have = 0u32;
    loop {
        while have < 32 {
            let Some(byte) = text.next() else { break };
            bits = bits << 8 | u64::from(*byte);
            have += 8;
        }
        // The text is filled up with ones, to whole bytes. So further ones are added at its end.
        let next = match have.checked_sub(32) {
            Some(more) => (bits >> more) as u32,
            None => (bits << (32 - have)) as u32 | u32::MAX.unbounded_shr(have),
        };
        if have < 8 && next == u32::MAX {
            return Ok(());
        }
        let group = groups.iter().find(|group| next < group.end).ok_or(Undecodable)?;
        have = have.checked_sub(group.length).ok_or(Undecodable)?;
        into.push(group.bytes[((next - group.first) >> (32 - group.length)) as usize]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(text: &[u8]) -> Result<String, Undecodable> {
        let mut bytes = Vec::new();
        decode(text, &mut bytes).map(|()| String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The examples of RFC 7541, appendix C.
    #[test]
    fn texts_are_decoded() {
        for (text, expected) in [
            (
                &[0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff][..],
                "www.example.com",
            ),
            (&[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf], "no-cache"),
            (&[0x64, 0x02], "302"),
            (&[], ""),
        ] {
            assert_eq!(decoded(text).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn invalid_codes_are_refused() {
        // Padding of a whole byte, padding with zeros, and the code for the end of a text.
        for text in [&[0x64, 0x02, 0xff][..], &[0x64], &[0xff, 0xff, 0xff, 0xff]] {
            assert_eq!(decoded(text), Err(Undecodable), "{text:?}");
        }
    }
}
