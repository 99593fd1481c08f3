//! The providers' limits for an object that is sent in parts.

use url::Url;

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
    pub(crate) const GOOGLE: Self = Self { parts_max: 10_000, object_bytes_max: 5 << 40 };
    pub(crate) const AZURE: Self = Self { parts_max: 50_000, object_bytes_max: 50_000 * 4000 * MIB };
    const S3: Self = Self { parts_max: 10_000, object_bytes_max: 10_000 * (5 << 30) };
    const SCALEWAY: Self = Self { parts_max: 1000, object_bytes_max: 1000 * (5 << 30) };

    /// The limits of the S3 store at this endpoint. No request tells them, and a part that is refused comes too late.
    ///
    /// Scaleway's limit would work everywhere. But it makes the parts of a large object ten times as large, and an upload
    /// holds five of them in memory.
    pub(crate) fn of_s3(endpoint: Option<&str>) -> Self {
        let url = endpoint.and_then(|endpoint| Url::parse(endpoint).ok());
        let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
        if host.trim_end_matches('.').ends_with(".scw.cloud") { Self::SCALEWAY } else { Self::S3 }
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

    /// Regression: all parts had 8 MiB, so an object in S3 could not exceed 84 GB, and at Scaleway 8.4 GB.
    #[test]
    fn each_object_that_a_store_takes_fits_into_its_parts() {
        let s3 = |endpoint| Limits::of_s3(Some(endpoint));
        for (store, limits, parts_max, part_max, object_max) in [
            ("Amazon", Limits::of_s3(None), 10_000, 5 << 30, 10_000 * (5 << 30)),
            ("MinIO", s3("http://minio/a.scw.cloud"), 10_000, 5 << 30, 10_000 * (5 << 30)),
            ("Scaleway", s3("https://s3.fr-par.scw.cloud"), 1000, 5 << 30, 1000 * (5 << 30)),
            ("Scaleway by host", s3("https://b.s3.nl-ams.SCW.cloud:443/"), 1000, 5 << 30, 1000 * (5 << 30)),
            ("Google", Limits::GOOGLE, 10_000, 5 << 30, 5 << 40),
            ("Azure", Limits::AZURE, 50_000, 4000 * MIB, 50_000 * 4000 * MIB),
        ] {
            let usual = parts_max * 8 * MIB;
            for len in [0, 1, usual, usual + 1, 90_000_000_000, object_max - 1, object_max] {
                let part = limits.part_bytes(len).expect("it fits") as u64;
                assert!(part <= part_max && len.div_ceil(part) <= parts_max, "{store} {len}: {part}");
                assert_eq!(part == 8 * MIB, len <= usual, "{store} {len}: {part}");
            }
            for len in [object_max + 1, u64::MAX] {
                assert!(limits.part_bytes(len).is_err_and(|text| text.contains("at most")), "{store} {len}");
            }
        }
    }
}
