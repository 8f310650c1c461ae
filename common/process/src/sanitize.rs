//! Escapes control characters in logs and in the output of commands. Names and error texts come from other
//! nodes, images and servers, and an escape sequence in them could rewrite the screen or fill the clipboard.

use std::io::{self, Write, stderr};

/// Writes logs to standard error. Each write must consist of complete UTF-8 characters.
pub struct SanitizedStderr;

impl Write for SanitizedStderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        stderr().write_all(sanitize(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        stderr().flush()
    }
}

/// Escapes control characters, and characters that reverse the direction of text. Uses JSON's escape syntax,
/// so that JSON output still parses to the same value.
pub fn sanitize(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let reverses = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if reverses || (character.is_control() && !matches!(character, '\n' | '\t')) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const EVIL: &str = "a\x1b]52;c;eA==\x07\r\x08\x7f\u{9b}2J\u{202e}ü\n\tb";

    #[test]
    fn strips_control_characters_except_newline_and_tab() {
        let shown = "a\\u001b]52;c;eA==\\u0007\\u000d\\u0008\\u007f\\u009b2J\\u202eü\n\tb";
        assert_eq!(sanitize(EVIL), shown);
    }

    #[test]
    fn json_keeps_its_value() {
        let value = json!({"name": EVIL});
        let shown = sanitize(&serde_json::to_string_pretty(&value).unwrap());
        assert!(!shown.contains('\u{9b}'));
        assert_eq!(serde_json::from_str::<Value>(&shown).unwrap(), value);
    }
}
