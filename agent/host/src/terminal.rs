//! Prints the output of commands without control characters ([`skep_process::sanitize`]). Unlike `println!`,
//! this module does not panic when the reader closes the pipe early, as in `skep licences | head`. The
//! command continues without output, because it may still have changes to make. After any other error, such as
//! a full disk, it also continues, but [`check_output`] fails.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write, stderr, stdout};
use std::sync::OnceLock;

use skep_process::sanitize::sanitize;

/// Moves the cursor home and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The first error that made [`line()`] lose output.
static WRITE_ERROR: OnceLock<io::Error> = OnceLock::new();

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
    record(try_line(&text.to_string()));
}

/// Call this when the command has ended, so that a script does not take incomplete output for a success.
///
/// # Errors
/// A line could not be written, for another reason than a closed pipe.
pub fn check_output() -> anyhow::Result<()> {
    match WRITE_ERROR.get() {
        Some(error) => anyhow::bail!("cannot write the output: {error}"),
        None => Ok(()),
    }
}

/// Prints a line that must not be lost, such as a new password.
///
/// # Errors
/// Standard output cannot be written.
pub fn try_line(text: &str) -> io::Result<()> {
    writeln!(stdout(), "{}", sanitize(text))
}

/// Prints one line of a command that streams its output without end. Exits the process if the line cannot be
/// written, so only commands that change nothing may call this. A closed pipe counts as a success.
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
        Err(error) => {
            say_error!("skep: cannot write the output: {error}");
            std::process::exit(1)
        }
        Ok(()) => {}
    }
}

fn record(written: io::Result<()>) {
    if let Err(error) = written
        && error.kind() != ErrorKind::BrokenPipe
    {
        WRITE_ERROR.get_or_init(|| error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_output_is_an_error_unless_the_pipe_is_closed() {
        record(Err(ErrorKind::BrokenPipe.into()));
        check_output().unwrap();
        record(std::fs::write("/dev/full", "line"));
        record(Ok(()));
        let error = check_output().unwrap_err().to_string();
        assert!(error.starts_with("cannot write the output: No space"), "{error}");
    }
}
