//! Implements Go's `printf` for strings, numbers and booleans. Supports the flags `-` and `0`, a width, and a
//! string precision.

use std::iter::Peekable;

use super::value::{CallError, MAX_OUTPUT, Value};

pub fn printf(arguments: &[Value]) -> Result<Vec<u8>, CallError> {
    let Some((Value::Text(format), values)) = arguments.split_first() else {
        return Err(CallError("the first argument is not a format string".into()));
    };
    let mut values = values.iter();
    let mut out = Vec::new();
    let mut characters = characters(format).peekable();
    while let Some(c) = characters.next() {
        if c != b"%" {
            out.extend_from_slice(c);
            continue;
        }
        let mut flags = Vec::new();
        while let Some(c) = characters.next_if(|c| b"-+ #0".contains(&c[0])) {
            flags.push(c[0]);
        }
        let width = number(&mut characters);
        let has_precision = characters.next_if(|c| c[0] == b'.').is_some();
        let precision = has_precision.then(|| number(&mut characters));
        if width > MAX_OUTPUT || out.len() > MAX_OUTPUT {
            return Err(CallError("the text is too large".into()));
        }
        match characters.next() {
            None => out.extend_from_slice(b"%!(NOVERB)"),
            Some(b"%") => out.push(b'%'),
            Some(verb) => {
                let text = match values.next() {
                    None => [&b"%!"[..], verb, b"(MISSING)"].concat(),
                    Some(value) => formatted(verb, value, precision),
                };
                out.extend(padded(&text, width, &flags));
            }
        }
    }
    let rest: Vec<Vec<u8>> = values.map(with_type).collect();
    if !rest.is_empty() {
        out.extend([&b"%!(EXTRA "[..], &rest.join(&b", "[..]), b")"].concat());
    }
    Ok(out)
}

/// Splits a text into characters. As in Go, each byte that is not UTF-8 counts as one.
fn characters(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.utf8_chunks().flat_map(|chunk| {
        let valid = chunk.valid().split_inclusive(|_: char| true).map(str::as_bytes);
        valid.chain(chunk.invalid().chunks(1))
    })
}

/// Consumes the digits of a width or a precision. Returns 0 if there are none, or if they overflow.
fn number<'a>(characters: &mut Peekable<impl Iterator<Item = &'a [u8]>>) -> usize {
    let digits = std::iter::from_fn(|| characters.next_if(|c| c[0].is_ascii_digit()));
    let digits: String = digits.map(|c| char::from(c[0])).collect();
    digits.parse().unwrap_or(0)
}

fn formatted(verb: &[u8], value: &Value, precision: Option<usize>) -> Vec<u8> {
    match (verb, value, precision) {
        (b"s" | b"v", Value::Text(text), Some(count)) => {
            characters(text).take(count).flatten().copied().collect()
        }
        (b"q", Value::Text(text), _) => quoted(text).into(),
        (b"x", Value::Text(text), _) => hex::encode(text).into(),
        (b"x", Value::Number(number), _) => format!("{number:x}").into(),
        (b"d", Value::Number(_), _)
        | (b"t", Value::Bool(_), _)
        | (b"s", Value::Text(_) | Value::Map(_) | Value::Struct(..), _)
        | (b"v", _, _) => value.print(),
        _ => [&b"%!"[..], verb, b"(", &with_type(value), b")"].concat(),
    }
}

fn with_type(value: &Value) -> Vec<u8> {
    [value.type_name().as_bytes(), b"=", &value.print()].concat()
}

fn quoted(text: &[u8]) -> String {
    let mut out = String::new();
    for chunk in text.utf8_chunks() {
        let valid = format!("{:?}", chunk.valid());
        out.push_str(&valid[1..valid.len() - 1]);
        out.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    format!("\"{out}\"")
}

fn padded(text: &[u8], width: usize, flags: &[u8]) -> Vec<u8> {
    let missing = width.saturating_sub(characters(text).take(width).count());
    if flags.contains(&b'-') {
        [text, &b" ".repeat(missing)].concat()
    } else if flags.contains(&b'0') {
        let (sign, digits) = text.split_at(usize::from(text.starts_with(b"-")));
        [sign, &b"0".repeat(missing), digits].concat()
    } else {
        [&b" ".repeat(missing)[..], text].concat()
    }
}
