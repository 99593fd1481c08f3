//! Words for the commands that the programs print.

/// Any bytes as one word of a shell. Characters that are not printable need a shell that knows `$'…'`, such as bash.
pub fn shell_word(word: impl AsRef<[u8]>) -> String {
    let bytes = word.as_ref();
    let is_plain = !bytes.is_empty()
        && bytes.iter().all(|byte| byte.is_ascii_alphanumeric() || b"%+,-./:@_".contains(byte));
    match str::from_utf8(bytes) {
        Ok(text) if is_plain => text.to_owned(),
        Ok(text) if text.chars().all(is_printable) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => format!("$'{}'", String::from_iter(bytes.iter().copied().map(escaped))),
    }
}

fn is_printable(c: char) -> bool {
    (' '..='~').contains(&c) || !crate::quote(c.encode_utf8(&mut [0; 4]).as_bytes()).contains('\\')
}

fn escaped(byte: u8) -> String {
    match byte {
        b' '..=b'~' if !b"'\\".contains(&byte) => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    }
}
