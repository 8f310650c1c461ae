//! Prints the output of commands without control characters ([`skep_process::sanitize`]). Unlike `println!`,
//! this module does not panic when the reader closes the pipe early, as in `skep licences | head`. The
//! command continues without output, because it may still have changes to make.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write, stderr, stdout};

use skep_process::sanitize::sanitize;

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
