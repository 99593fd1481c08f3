//! Compresses a profile, or the text of the metrics.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;

/// These bytes in the format of gzip, at its fastest level.
pub fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("a vector takes all bytes")
}
