//! Prints the output of commands without control characters. Names and error texts come from other nodes,
//! images and servers, and an escape sequence in them could rewrite the screen or fill the clipboard. Unlike
//! `println!`, this module does not panic when the reader closes the pipe early, as in
//! `skep licences | head`. The command continues without output, because it may still have changes to make.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write, stderr, stdout};

/// Moves the cursor home and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// Prints a line, as `println!` does.
#[macro_export]
macro_rules! say {
    ($($words:tt)*) => {
        $crate::terminal::line(format_args!($($words)*))
    };
}

/// Prints a line to standard error, as `eprintln!` does.
#[macro_export]
macro_rules! say_error {
    ($($words:tt)*) => {
        $crate::terminal::error(format_args!($($words)*))
    };
}

pub fn line(text: Arguments<'_>) {
    if let Err(error) = try_line(&text.to_string())
        && error.kind() != ErrorKind::BrokenPipe
    {
        report(&error);
    }
}

/// Prints a line that must not be lost, such as a new password.
///
/// # Errors
/// Standard output cannot be written.
pub fn try_line(text: &str) -> io::Result<()> {
    writeln!(stdout(), "{}", sanitize(text))
}

/// Prints one line of a command that streams its output without end. Exits the process successfully if the
/// reader has closed the pipe, so only commands that change nothing may call this.
pub fn stream_line(text: &str) {
    stream(&sanitize(text));
}

/// Clears the terminal and prints the text. Exits like [`stream_line`].
pub fn redraw(text: &str) {
    stream(&format!("{CLEAR_SCREEN}{}", sanitize(text)));
}

/// Prints a line to standard error.
pub fn error(text: Arguments<'_>) {
    // Ignore a failed write to standard error, because there is nowhere else to report it.
    drop(writeln!(stderr(), "{}", sanitize(&text.to_string())));
}

fn stream(text: &str) {
    match writeln!(stdout(), "{text}") {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => report(&error),
        Ok(()) => {}
    }
}

fn report(error: &io::Error) {
    say_error!("skep: cannot write the output: {error}");
}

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
fn sanitize(text: &str) -> String {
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
