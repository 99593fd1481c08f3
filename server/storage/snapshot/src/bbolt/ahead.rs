//! Reads ahead while the pages of a tree follow each other in the file.
//!
//! A read takes at most as many further bytes as the reads before it have used. So scattered pages cause no further reads.

use std::ops::Range;

use bytes::Bytes;

/// The bytes that are read beyond a request. Keys and values are slices of them, and keep them in memory.
const AHEAD_MAX: u64 = 60 << 10;

/// The last bytes that were read from the file.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    offset: u64,
    bytes: Bytes,
    /// The part of the file that the last requests have covered without a gap.
    used: Range<u64>,
}

impl Ahead {
    /// The bytes of a range that ends within `image_len`. `read` gets an offset and a length.
    pub(super) fn read<E>(
        &mut self,
        range: Range<u64>,
        image_len: u64,
        read: impl FnOnce(u64, u64) -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let Range { start, end } = range;
        let follows = (self.used.start..=self.used.end).contains(&start) && end > self.used.end;
        let further = if follows { (start - self.used.start).min(AHEAD_MAX) } else { 0 };
        self.used = if follows { self.used.start..end } else { range };
        if start < self.offset || end > self.offset + self.bytes.len() as u64 {
            let bytes = read(start, (end + further).min(image_len).max(end) - start)?;
            // A large value must not stay in memory.
            if end - start > AHEAD_MAX {
                return Ok(bytes.slice(..(end - start) as usize));
            }
            self.offset = start;
            self.bytes = bytes;
        }
        Ok(self.bytes.slice((start - self.offset) as usize..(end - self.offset) as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: u64 = 4096;
    const PAGES: u64 = 1000;

    /// Reads these pages of a file. Returns the number of reads from the file, and their bytes in pages.
    fn cost(pages: impl Iterator<Item = u64>) -> (u64, u64) {
        let file = Bytes::from_iter((0..PAGES * PAGE).map(|at| (at % 251) as u8));
        let part = |offset: u64, len: u64| file.slice(offset as usize..(offset + len) as usize);
        let mut ahead = Ahead::default();
        let mut reads = 0;
        let mut bytes = 0;
        for offset in pages.map(|page| page * PAGE) {
            let found = ahead.read(offset..offset + PAGE, PAGES * PAGE, |offset, len| {
                reads += 1;
                bytes += len;
                Ok::<_, ()>(part(offset, len))
            });
            assert_eq!(found, Ok(part(offset, PAGE)));
        }
        (reads, bytes / PAGE)
    }

    #[test]
    fn only_consecutive_pages_are_read_ahead() {
        assert_eq!(cost(0..PAGES), (66, PAGES));
        assert_eq!(cost((0..PAGES).rev()), (PAGES, PAGES));
        assert_eq!(cost((0..PAGES).step_by(2)), (PAGES / 2, PAGES / 2));
    }
}
