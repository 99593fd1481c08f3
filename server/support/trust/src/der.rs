//! DER: an element is a tag, a length and a content.

use rustls::CertificateError;
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::FromDer as _;

pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const SEQUENCE: u8 = 0x30;

/// One element.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Element<'a> {
    /// The element from its tag to its last byte.
    pub whole: &'a [u8],
    pub content: &'a [u8],
}

impl Element<'_> {
    /// The first byte: class, form and number of the tag.
    pub fn tag(&self) -> u8 {
        self.whole[0]
    }
}

/// Splits bytes into DER elements.
pub(crate) fn elements(mut der: &[u8]) -> Result<Vec<Element<'_>>, CertificateError> {
    let mut elements = Vec::new();
    while !der.is_empty() {
        let (rest, any) = Any::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        elements.push(Element { whole: &der[..der.len() - rest.len()], content: any.data });
        der = rest;
    }
    Ok(elements)
}

/// Returns the elements of a sequence. `der` must contain nothing else.
pub(crate) fn sequence(der: &[u8]) -> Result<Vec<Element<'_>>, CertificateError> {
    match elements(der)?[..] {
        [element] if element.tag() == SEQUENCE => elements(element.content),
        _ => Err(CertificateError::BadEncoding),
    }
}

/// Encodes an element of fewer than 256 bytes.
pub(crate) fn encode(tag: u8, content: &[&[u8]]) -> Vec<u8> {
    let content = content.concat();
    let len = u8::try_from(content.len()).expect("the callers encode only short keys");
    let long_form: &[u8] = if len < 0x80 { &[] } else { &[0x81] };
    [&[tag], long_form, &[len], &content].concat()
}
