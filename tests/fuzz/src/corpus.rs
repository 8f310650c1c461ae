//! Reads the inputs in `corpus/NAME.txt`, and writes an input in that form.
//!
//! Empty lines separate the inputs, and a line that begins with `#` is a comment. `\xNN` stands for one byte.
//! Every other character stands for itself, so that JSON and regular expressions stay readable.

use std::path::PathBuf;

pub fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("corpus/{name}.txt"))
}

pub fn parse(text: &str) -> Vec<Vec<u8>> {
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    let inputs = lines.split(|line| line.is_empty());
    inputs
        .filter(|lines| !lines.is_empty())
        .map(|lines| unescape(&lines.join("\n")))
        .collect()
}

fn unescape(text: &str) -> Vec<u8> {
    let mut parts = text.split("\\x");
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let byte = part.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok());
        bytes.push(byte.unwrap_or_else(|| panic!("two hexadecimal digits must follow \\x in {text}")));
        bytes.extend(&part.as_bytes()[2..]);
    }
    bytes
}

/// The text that [`parse`] reads as `input`. An input that is not text stays on one line.
pub fn escape(input: &[u8]) -> String {
    let is_text = std::str::from_utf8(input).is_ok() && !input.contains(&0);
    let mut text = String::new();
    for (at, byte) in input.iter().enumerate() {
        let next = input.get(at + 1);
        let begins_line = text.is_empty() || text.ends_with('\n');
        let is_plain = match byte {
            b'\n' => is_text && !begins_line && next.is_some(),
            b'#' => !begins_line,
            b'\\' => next != Some(&b'x'),
            // Editors remove spaces at the end of a line.
            b' ' => next.is_some_and(|next| *next != b'\n'),
            _ => byte.is_ascii_graphic(),
        };
        match is_plain {
            true => text.push(char::from(*byte)),
            false => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_round_trips() {
        let inputs: [&[u8]; 5] = [
            b"GET /a\n\n#b \n",
            b"\n\\x41\\\xff\\\\x",
            b"{\"a\":\"\\n\"}\r\nb",
            b"\0\n\0",
            b"# ",
        ];
        let texts = inputs.map(escape);
        assert_eq!(parse(&texts.join("\n\n# Why it is kept.\n")), inputs);
        assert_eq!(escape(b"a=\\d\nb"), "a=\\d\nb");
    }
}
