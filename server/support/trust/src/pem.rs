//! Reads PEM files. It takes all that Go's `encoding/pem` and `tls.X509KeyPair` take.
//!
//! Text around the blocks and damaged blocks are skipped. The content of a key decides its form, not its label. Unlike Go, a
//! line may also end with a carriage return alone, and text may follow the end of a block on the same line.
//!
//! No error names the file.

use std::io;
use std::path::Path;

use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
pub(crate) const CERTIFICATE: &str = "CERTIFICATE";
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// One block of a file.
#[derive(Clone)]
pub struct Block {
    /// The text after `BEGIN`.
    pub label: String,
    /// The decoded content.
    pub der: Vec<u8>,
    is_encrypted: bool,
}

/// The content of a file.
///
/// # Errors
/// When it cannot be read.
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "permission denied: the user of this process may not read it".to_owned()
        }
        _ => gotext::io_error(&error),
    })
}

/// The certificates, in their order.
///
/// # Errors
/// When there is none.
pub fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let blocks = blocks(text, "certificate", |block| block.label == CERTIFICATE)?;
    Ok(blocks.into_iter().map(|block| block.der.into()).collect())
}

/// The first private key.
///
/// # Errors
/// When there is none, or it has no known form.
pub fn private_key(text: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let block = blocks(text, "private key", |block| block.label.ends_with("PRIVATE KEY"))?.swap_remove(0);
    if block.is_encrypted {
        return Err("the private key is encrypted: remove its password with `openssl pkey`".to_owned());
    }
    PrivateKeyDer::try_from(block.der).map_err(|_| "tls: failed to parse private key".to_owned())
}

/// The wanted blocks, at least one.
///
/// # Errors
/// When there is none. The text describes the first damaged block, or says that `what` is missing.
pub fn blocks(text: &[u8], what: &str, is_wanted: impl Fn(&Block) -> bool) -> Result<Vec<Block>, String> {
    let mut found = Vec::new();
    let mut problem = None;
    // The label of the current block, and its lines so far.
    let mut open: Option<(&str, Vec<&str>)> = None;
    let text = String::from_utf8_lossy(text);
    for line in text.split(['\n', '\r']).map(|line| line.trim_end_matches([' ', '\t'])) {
        if let Some(end) = line.strip_prefix(END) {
            let Some((label, lines)) = open.take() else { continue };
            let has_label = end.strip_prefix(label).is_some_and(|rest| rest.starts_with(DASHES));
            match decode(label, &lines).filter(|_| has_label) {
                Some(block) => found.extend(Some(block).filter(&is_wanted)),
                None => problem = problem.or(Some("the text between -----BEGIN and -----END is damaged")),
            }
        } else if line.contains(BEGIN) {
            open = line.strip_prefix(BEGIN).and_then(|rest| Some((rest.strip_suffix(DASHES)?, Vec::new())));
            if open.is_none() {
                problem =
                    problem.or(Some("a line with -----BEGIN has other text, spaces or a byte order mark"));
            }
        } else if let Some((_, lines)) = &mut open {
            lines.push(line);
        }
    }
    match (found.is_empty(), problem, open) {
        (false, ..) => Ok(found),
        (true, Some(problem), _) => Err(problem.to_owned()),
        (true, None, Some((label, _))) => {
            Err(format!("the file is cut off: no -----END {}-----", crate::refusal::cut(label)))
        }
        (true, None, None) => Err(format!("no {what} in it")),
    }
}

fn decode(label: &str, lines: &[&str]) -> Option<Block> {
    let (headers, content): (Vec<&str>, Vec<&str>) = lines.iter().partition(|line| line.contains(':'));
    let is_encrypted =
        label.starts_with("ENCRYPTED") || headers.iter().any(|header| header.contains("ENCRYPTED"));
    let der = BASE64.decode(content.concat().replace([' ', '\t'], "")).ok()?;
    Some(Block { label: label.to_owned(), der, is_encrypted })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_found_among_other_text() {
        let block =
            |content: &str| format!("-----BEGIN CERTIFICATE-----\n{content}\n-----END CERTIFICATE-----\n");
        let good = block("AQID");
        for text in [
            good.replace('\n', "\r\n"),
            good.replace('\n', "\r"),
            good.replace('\n', " \t\n\n"),
            good.trim_end().to_owned(),
            block("Comment: a\n\n  AQ\n\tID"),
            format!("\u{feff}{}{good}", block("BAUG")),
            format!("# {}{good}", block("BAUG").replace('\n', "\n# ") + "\n"),
            format!("{}{good}{}", block("?"), "-----BEGIN CERTIFICATE-----\nBA"),
            format!("-----BEGIN CERTIFICATE-----\nBA\n{good}"),
        ] {
            assert_eq!(certificates(text.as_bytes()), Ok(vec![vec![1, 2, 3].into()]), "{text:?}");
        }
    }

    /// The error for a truncated file once showed the missing line as a list of byte values.
    #[test]
    fn damaged_files_are_described_in_words() {
        let key = |label: &str, content: &str| {
            format!("-----BEGIN {label}-----\n{content}\n-----END {label}-----\n")
        };
        for (text, described) in [
            (
                "-----BEGIN PRIVATE KEY-----\nMIGH\n".to_owned(),
                "the file is cut off: no -----END PRIVATE KEY-----",
            ),
            (key("PRIVATE KEY", "?"), "the text between -----BEGIN and -----END is damaged"),
            (format!("\u{feff}{}", key("PRIVATE KEY", "AQID")), "byte order mark"),
            (key("ENCRYPTED PRIVATE KEY", "AQID"), "is encrypted"),
            (key("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\nAQID"), "is encrypted"),
            (key("PRIVATE KEY", "AQID"), "failed to parse private key"),
            (key("CERTIFICATE", "AQID"), "no private key in it"),
        ] {
            let error = private_key(text.as_bytes()).expect_err("no key");
            assert!(error.contains(described), "{error}");
        }
    }
}
