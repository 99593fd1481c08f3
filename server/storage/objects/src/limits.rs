//! The providers' limits for an object that is sent in parts.

const MIB: u64 = 1 << 20;
/// The size of a part, unless the object needs larger ones. A broken connection loses the part that it sends.
pub(crate) const PART_BYTES_MIN: usize = 8 << 20;

/// The limits of one provider.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The number of parts of one object.
    pub(crate) parts_max: usize,
    object_bytes_max: u64,
}

impl Limits {
    pub(crate) fn of(scheme: &str) -> Self {
        match scheme {
            "gs" => Self { parts_max: 10_000, object_bytes_max: 5 << 40 },
            "az" => Self { parts_max: 50_000, object_bytes_max: 50_000 * 4000 * MIB },
            _ => Self { parts_max: 10_000, object_bytes_max: 10_000 * (5 << 30) },
        }
    }

    /// The size of all parts but the last one, for an object of this length. Some stores refuse parts of different sizes.
    pub(crate) fn part_bytes(self, len: u64) -> Result<usize, String> {
        let bytes = usize::try_from(len.div_ceil(self.parts_max as u64).next_multiple_of(MIB));
        match bytes {
            Ok(bytes) if len <= self.object_bytes_max => Ok(bytes.max(PART_BYTES_MIN)),
            _ => Err(format!(
                "it would have {}, but an object in this store has at most {}: save it to a file",
                gotext::size(len),
                gotext::size(self.object_bytes_max)
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: all parts had 8 MiB, so an object in S3 could not exceed 84 GB.
    #[test]
    fn each_object_that_a_store_takes_fits_into_its_parts() {
        for (scheme, parts_max, part_max, object_max) in [
            ("s3", 10_000, 5 << 30, 10_000 * (5 << 30)),
            ("gs", 10_000, 5 << 30, 5 << 40),
            ("az", 50_000, 4000 * MIB, 50_000 * 4000 * MIB),
        ] {
            let limits = Limits::of(scheme);
            let usual = parts_max * 8 * MIB;
            for len in [0, 1, usual, usual + 1, 90_000_000_000, object_max - 1, object_max] {
                let part = limits.part_bytes(len).expect("it fits") as u64;
                assert!(part <= part_max && len.div_ceil(part) <= parts_max, "{scheme} {len}: {part}");
                assert_eq!(part == 8 * MIB, len <= usual, "{scheme} {len}: {part}");
            }
            for len in [object_max + 1, u64::MAX] {
                assert!(limits.part_bytes(len).is_err_and(|text| text.contains("at most")), "{scheme} {len}");
            }
        }
    }
}
