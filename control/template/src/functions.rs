//! The functions that templates can call: `join`, and Go's built-in functions such as `index`, `eq` and
//! `printf`. Templates in secrets and configs can also call `secret`, `config` and `env`. The errors that
//! begin with "error calling" come from this file.
//!
//! In Go: text/template/funcs.go.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::printf::printf;
use super::value::{CallError, MAX_OUTPUT, Value};

/// The extra functions for templates in secrets and configs (swarmkit template/context.go `PayloadContext`).
pub trait SecretFunctions {
    /// Returns the data of the secret that the task mounts at `target`.
    fn secret(&self, target: &str) -> Result<Vec<u8>, CallError>;
    /// Returns the data of the config that the task mounts at `target`.
    fn config(&self, target: &str) -> Result<Vec<u8>, CallError>;
    /// Returns the value of an environment variable as written in the service's spec, or an empty string if
    /// the variable is not set.
    fn env(&self, name: &str) -> String;
}

const FUNCTIONS: [&str; 19] = [
    "and", "or", "not", "len", "index", "slice", "print", "println", "printf", "html", "js", "urlquery",
    "eq", "ne", "lt", "le", "gt", "ge", "join",
];
const SECRET_FUNCTIONS: [&str; 3] = ["secret", "config", "env"];

pub fn is_known(name: &str, is_secret_or_config: bool) -> bool {
    FUNCTIONS.contains(&name) || (is_secret_or_config && SECRET_FUNCTIONS.contains(&name))
}

/// Calls the template function `name`.
pub fn call(
    name: &str,
    arguments: Vec<Value>,
    functions: Option<&dyn SecretFunctions>,
) -> Result<Value, CallError> {
    let call_error = |error: CallError| CallError(format!("error calling {name}: {error}"));
    let value = match (name, functions) {
        ("and" | "or" | "not" | "len", _) if arguments.is_empty() => {
            let text = format!("wrong number of args for {name}: want at least 1 got 0");
            return Err(CallError(text));
        }
        // The caller has already short-circuited the evaluation, so the last argument is the result.
        ("and" | "or", _) => return Ok(arguments.into_iter().next_back().unwrap_or(Value::Bool(false))),
        ("not", _) => Value::Bool(!arguments[0].is_true()),
        ("len", _) => Value::Number(length(&arguments[0]).map_err(call_error)?),
        ("index", _) => index(&arguments).map_err(call_error)?,
        ("slice", _) => slice(&arguments).map_err(call_error)?,
        ("print", _) => Value::Text(print(&arguments)),
        ("println", _) => Value::Text([print_each(&arguments).join(&b' '), vec![b'\n']].concat()),
        ("printf", _) => Value::Text(printf(&arguments).map_err(call_error)?),
        ("html", _) => Value::Text(escape(&print(&arguments), html)),
        ("js", _) => Value::Text(escape(&print(&arguments), js)),
        ("urlquery", _) => Value::text(&url_query(&print(&arguments))),
        ("join", _) => {
            let texts = string_args(name, &arguments)?;
            let (separator, texts) = texts
                .split_first()
                .ok_or_else(|| call_error(CallError("no separator".into())))?;
            if separator.len().saturating_mul(texts.len()) > MAX_OUTPUT {
                return Err(call_error(CallError("the text is too large".into())));
            }
            Value::Text(texts.join(*separator))
        }
        ("secret" | "config" | "env", Some(functions)) => {
            let texts = string_args(name, &arguments)?;
            let [text] = texts.as_slice() else {
                let count = texts.len();
                let text = format!("wrong number of args for {name}: want 1 got {count}");
                return Err(CallError(text));
            };
            let text = &String::from_utf8_lossy(text);
            Value::Text(match name {
                "secret" => functions.secret(text).map_err(call_error)?,
                "config" => functions.config(text).map_err(call_error)?,
                _ => functions.env(text).into(),
            })
        }
        _ => Value::Bool(compare(name, &arguments).map_err(call_error)?),
    };
    Ok(value)
}

fn print_each(values: &[Value]) -> Vec<Vec<u8>> {
    values.iter().map(Value::print).collect()
}

fn string_args<'a>(name: &str, values: &'a [Value]) -> Result<Vec<&'a [u8]>, CallError> {
    let text = |value: &'a Value| match value {
        Value::Text(text) => Ok(text.as_slice()),
        other => Err(CallError(format!(
            "wrong type for value; expected string; got {} in call of {name}",
            other.type_name()
        ))),
    };
    values.iter().map(text).collect()
}

/// Joins the values as Go's `fmt.Sprint` does. A space separates two values only if neither is a string.
fn print(values: &[Value]) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, value) in values.iter().enumerate() {
        let is_text = |value: &Value| matches!(value, Value::Text(_));
        if number > 0 && !is_text(value) && !is_text(&values[number - 1]) {
            out.push(b' ');
        }
        out.extend(value.print());
    }
    out
}

fn length(value: &Value) -> Result<i64, CallError> {
    match value {
        Value::Text(text) => Ok(text.len() as i64),
        Value::Map(map) => Ok(map.len() as i64),
        other => Err(CallError(format!("len of type {}", other.type_name()))),
    }
}

/// Implements `index`. A missing key gives an empty string here, whereas field syntax (`.Name`) gives an
/// error.
fn index(arguments: &[Value]) -> Result<Value, CallError> {
    match arguments {
        [value] => Ok(value.clone()),
        [Value::Map(map), Value::Text(key)] => {
            let found = str::from_utf8(key).ok().and_then(|key| map.get(key));
            Ok(Value::text(found.map_or("", String::as_str)))
        }
        [Value::Text(text), Value::Number(at)] => {
            let byte = usize::try_from(*at).ok().and_then(|at| text.get(at));
            let byte = byte.ok_or_else(|| CallError(format!("index out of range: {at}")))?;
            Ok(Value::Number(i64::from(*byte)))
        }
        [] => Err(CallError("index of untyped nil".into())),
        [value, ..] => Err(CallError(format!(
            "can't index item of type {}",
            value.type_name()
        ))),
    }
}

fn slice(arguments: &[Value]) -> Result<Value, CallError> {
    let Some((Value::Text(text), rest)) = arguments.split_first() else {
        return Err(CallError("can't slice item that is not a string".into()));
    };
    let mut range = [0, text.len()];
    if rest.len() > range.len() {
        return Err(CallError("cannot 3-index slice a string".into()));
    }
    for (bound, value) in range.iter_mut().zip(rest) {
        let Value::Number(number) = value else {
            let kind = value.type_name();
            return Err(CallError(format!("cannot index slice/array with type {kind}")));
        };
        *bound = usize::try_from(*number).map_err(|_| CallError(format!("index out of range: {number}")))?;
    }
    let [from, to] = range;
    let substring = text.get(from..to);
    let substring = substring.ok_or_else(|| CallError(format!("index out of range: {from}:{to}")))?;
    Ok(Value::Text(substring.to_vec()))
}

/// Implements the comparison functions. With more than two arguments, `eq` is true if the first argument
/// equals any of the others.
fn compare(name: &str, arguments: &[Value]) -> Result<bool, CallError> {
    use std::cmp::Ordering;
    let Some((first, others)) = arguments.split_first().filter(|(_, others)| !others.is_empty()) else {
        return Err(CallError("missing argument for comparison".into()));
    };
    let order = |other: &Value| match (first, other) {
        (Value::Text(a), Value::Text(b)) => Ok(a.cmp(b)),
        (Value::Number(a), Value::Number(b)) => Ok(a.cmp(b)),
        (Value::Bool(a), Value::Bool(b)) => Ok(a.cmp(b)),
        _ => Err(CallError("incompatible types for comparison".into())),
    };
    if name == "eq" {
        for other in others {
            if order(other)? == Ordering::Equal {
                return Ok(true);
            }
        }
        return Ok(false);
    }
    let order = order(&others[0])?;
    Ok(match name {
        "ne" => order != Ordering::Equal,
        "lt" => order == Ordering::Less,
        "le" => order != Ordering::Greater,
        "gt" => order == Ordering::Greater,
        _ => order != Ordering::Less,
    })
}

/// Escapes characters, and keeps the bytes that are not UTF-8.
fn escape(text: &[u8], escaped: fn(char) -> Option<String>) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            match escaped(c) {
                Some(text) => out.extend_from_slice(text.as_bytes()),
                None => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        out.extend_from_slice(chunk.invalid());
    }
    out
}

fn html(c: char) -> Option<String> {
    let text = match c {
        '"' => "&#34;",
        '\'' => "&#39;",
        '&' => "&amp;",
        '<' => "&lt;",
        '>' => "&gt;",
        '\0' => "\u{FFFD}",
        _ => return None,
    };
    Some(text.to_string())
}

fn js(c: char) -> Option<String> {
    match c {
        '\\' => Some(r"\\".to_string()),
        '\'' => Some(r"\'".to_string()),
        '"' => Some("\\\"".to_string()),
        '<' | '>' | '&' | '=' => Some(format!("\\u{:04X}", u32::from(c))),
        c if c < ' ' => Some(format!("\\u{:04X}", u32::from(c))),
        _ => None,
    }
}

fn url_query(text: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    percent_encode(text, ESCAPED).to_string().replace("%20", "+")
}
