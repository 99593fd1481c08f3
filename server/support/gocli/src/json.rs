//! Writes JSON like Go's `encoding/json`.
//!
//! The generated messages do not implement `Serialize`, so `serde_json` cannot write them.
//!
//! All integers are numbers, also large ones. Bytes are base64, and `<`, `>` and `&` are escaped.

use std::fmt::{Display, Write as _};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use gotext::push_json_string;

/// Writes the fields of a JSON object. The methods that begin with `some` leave out zero and empty values, like
/// `omitempty` in Go.
#[derive(Debug)]
pub struct Object<'a> {
    out: &'a mut String,
    empty: bool,
}

/// Appends an object. `fill` writes its fields.
pub fn object(out: &mut String, fill: impl FnOnce(&mut Object<'_>)) {
    out.push('{');
    fill(&mut Object { out, empty: true });
    out.push('}');
}

/// Appends a list of objects. An empty list becomes `null`, like a nil slice in Go.
pub fn array<T>(out: &mut String, items: &[T], fill: impl Fn(&mut Object<'_>, &T)) {
    if items.is_empty() {
        out.push_str("null");
        return;
    }
    push_list(out, items, |out, item| object(out, |o| fill(o, item)));
}

/// Appends a list. `push` appends one item.
pub fn push_list<T>(out: &mut String, items: &[T], push: impl Fn(&mut String, &T)) {
    out.push('[');
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        push(out, item);
    }
    out.push(']');
}

impl Object<'_> {
    fn name(&mut self, name: &str) {
        if !std::mem::take(&mut self.empty) {
            self.out.push(',');
        }
        push_json_string(self.out, name);
        self.out.push(':');
    }

    /// A value that is written as its text, without quotes.
    pub fn value(&mut self, name: &str, value: impl Display) {
        self.name(name);
        write!(self.out, "{value}").expect("writing to a String does not fail");
    }

    /// A value, unless it is zero.
    pub fn some<T: Display + Default + PartialEq>(&mut self, name: &str, value: T) {
        if value != T::default() {
            self.value(name, value);
        }
    }

    /// `true`. Leaves out `false`.
    pub fn some_true(&mut self, name: &str, value: bool) {
        if value {
            self.value(name, value);
        }
    }

    /// A string.
    pub fn string(&mut self, name: &str, value: &str) {
        self.name(name);
        push_json_string(self.out, value);
    }

    /// A string, unless it is empty.
    pub fn some_string(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.string(name, value);
        }
    }

    /// Bytes in base64, unless there are none.
    pub fn some_bytes(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            self.name(name);
            push_bytes(self.out, value);
        }
    }

    /// An object. `fill` writes its fields.
    pub fn object(&mut self, name: &str, fill: impl FnOnce(&mut Object<'_>)) {
        self.name(name);
        object(self.out, fill);
    }

    /// A list. `push` appends one item.
    pub fn list<T>(&mut self, name: &str, items: &[T], push: impl Fn(&mut String, &T)) {
        self.name(name);
        push_list(self.out, items, push);
    }

    /// A list of objects.
    pub fn objects<T>(&mut self, name: &str, items: &[T], fill: impl Fn(&mut Object<'_>, &T)) {
        self.list(name, items, |out, item| object(out, |o| fill(o, item)));
    }

    /// A list of objects, unless it is empty.
    pub fn some_objects<T>(&mut self, name: &str, items: &[T], fill: impl Fn(&mut Object<'_>, &T)) {
        if !items.is_empty() {
            self.objects(name, items, fill);
        }
    }

    /// A list of strings, unless it is empty.
    pub fn some_strings(&mut self, name: &str, items: &[String]) {
        if !items.is_empty() {
            self.list(name, items, |out, item| push_json_string(out, item));
        }
    }
}

/// Appends bytes as a string in base64.
pub fn push_bytes(out: &mut String, bytes: &[u8]) {
    out.push('"');
    STANDARD.encode_string(bytes, out);
    out.push('"');
}
