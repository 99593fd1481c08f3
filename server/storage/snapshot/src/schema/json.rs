//! JSON exactly as Go's encoder writes it.

use gotext::push_json_string;

/// A list of texts.
pub(super) fn list(texts: &[String]) -> String {
    let mut json = String::from("[");
    for (at, text) in texts.iter().enumerate() {
        if at > 0 {
            json.push(',');
        }
        push_json_string(&mut json, text);
    }
    json.push(']');
    json
}

/// A list of numbers.
pub(super) fn numbers(numbers: &[u64]) -> String {
    let numbers: Vec<_> = numbers.iter().map(u64::to_string).collect();
    format!("[{}]", numbers.join(","))
}
