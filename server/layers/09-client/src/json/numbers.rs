//! Reads JSON numbers as integers, digit by digit. Lua, JavaScript and others write a large ID as `7.587866981219e+18`.
//! Floating point would change its last digits.

/// The digits of the largest integer in a message.
const DIGITS_MAX: usize = 20;

/// The value of a JSON number in any form. `None`: the text is no number, has a fraction, or has too many digits.
pub fn integer(text: &str) -> Option<i128> {
    let (sign, unsigned) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) || whole.len() > 1 && whole.starts_with('0') {
        return None;
    }
    let exponent: i32 = exponent.parse().ok()?;
    let all = [whole, fraction].concat();
    let up_to_last = all.trim_end_matches('0');
    let digits = up_to_last.trim_start_matches('0');
    if digits.is_empty() {
        return Some(0);
    }
    // A negative count of zeros after the digits means a fraction.
    let zeros = usize::try_from(i64::from(exponent) + whole.len() as i64 - up_to_last.len() as i64).ok()?;
    if digits.len() + zeros > DIGITS_MAX {
        return None;
    }
    Some(sign * digits.parse::<i128>().ok()? * 10_i128.pow(zeros as u32))
}

/// The JSON text with each whole number as a plain integer. `None`: nothing changes.
pub fn as_integers(json: &str) -> Option<String> {
    let bytes = json.as_bytes();
    let mut changed = String::new();
    let mut copied = 0;
    let mut at = 0;
    let mut in_string = false;
    while let Some(byte) = bytes.get(at) {
        let start = at;
        at += 1;
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => at += 1,
            b'-' | b'0'..=b'9' if !in_string => {
                at += bytes[at..]
                    .iter()
                    .take_while(|byte| byte.is_ascii_digit() || b".eE+-".contains(byte))
                    .count();
                let written = &json[start..at];
                if let Some(plain) =
                    integer(written).map(|number| number.to_string()).filter(|plain| plain != written)
                {
                    changed.extend([&json[copied..start], &plain]);
                    copied = at;
                }
            }
            _ => {}
        }
    }
    (copied > 0).then(|| changed + &json[copied..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_are_exact_in_any_form() {
        for (text, number) in [
            ("-0", 0),
            ("0.0e99", 0),
            ("-12", -12),
            ("1200e-2", 12),
            ("0.012E+3", 12),
            ("1.8446744073709551615e19", u64::MAX.into()),
        ] {
            assert_eq!(integer(text), Some(number), "{text}");
        }
        for text in
            ["", "-", "+1", "01", "1.", ".5", "1e", "1.5", "12e-1", "1e20", "1e2147483647", " 1", "0x1"]
        {
            assert_eq!(integer(text), None, "{text}");
        }
    }

    #[test]
    fn strings_and_other_numbers_stay_as_they_are() {
        let json = r#"{"1.0\"2.0\\":[1e2,-0,2.5,true,7],"é":3.0}"#;
        assert_eq!(as_integers(json).as_deref(), Some(r#"{"1.0\"2.0\\":[100,0,2.5,true,7],"é":3}"#));
        assert_eq!(as_integers(r#"{"a":"1.0","b":1}\"#), None);
    }
}
