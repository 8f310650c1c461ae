//! Reads confirmations and passwords from the terminal.

use std::io::{self, BufRead, IsTerminal, Read, stdin};
use std::os::fd::{AsFd, BorrowedFd};

use anyhow::{Context, bail, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::sys::termios::SpecialCharacterIndices::{VEOL, VINTR};
use nix::sys::termios::{_POSIX_VDISABLE, LocalFlags, SetArg, tcgetattr, tcsetattr};
use nix::unistd::getpgrp;
use skep_common::text_file;
use skep_host::say_error;

/// Fails unless `yes` is set or the user confirms.
pub fn confirm(yes: bool, question: &str) -> anyhow::Result<()> {
    ensure!(
        yes || matches!(prompt(&format!("{question} [y/N]"))?.as_str(), "y" | "Y" | "yes"),
        "nothing was changed. The option --yes skips the confirmation"
    );
    Ok(())
}

/// Prints the question if standard input is a terminal, and reads one line.
pub fn prompt(question: &str) -> anyhow::Result<String> {
    if stdin().is_terminal() {
        say_error!("{question}");
    }
    let mut line = Vec::new();
    let read = stdin().lock().read_until(b'\n', &mut line);
    let line = read
        .and_then(|_| text_file::decode_exact(&line))
        .context("read standard input")?;
    Ok(line.trim().to_string())
}

/// Like `prompt`, but turns off the terminal's echo.
pub fn prompt_hidden(question: &str) -> anyhow::Result<String> {
    let terminal = stdin();
    if !terminal.is_terminal() {
        return prompt(question);
    }
    let ask = || say_error!("{question}");
    let Some(line) = read_hidden(terminal.as_fd(), terminal.lock(), ask)? else {
        // The user pressed Ctrl-C. Send SIGINT to the process group, as the terminal normally does, so that a
        // calling script stops too.
        killpg(getpgrp(), Signal::SIGINT).context("send SIGINT")?;
        bail!("interrupted");
    };
    Ok(line.trim().to_string())
}

/// Turns off the echo, calls `ask`, and reads one line. Returns `None` if the user presses Ctrl-C.
///
/// While the echo is off, Ctrl-C only ends the line and sends no signal. A signal would end the process and
/// leave the terminal without echo.
fn read_hidden(
    terminal: BorrowedFd<'_>,
    input: impl BufRead,
    ask: impl FnOnce(),
) -> anyhow::Result<Option<String>> {
    let original = tcgetattr(terminal).context("read the terminal's settings")?;
    let interrupt = original.control_chars[VINTR as usize];
    let mut hidden = original.clone();
    hidden.local_flags.remove(LocalFlags::ECHO);
    hidden.control_chars[VINTR as usize] = _POSIX_VDISABLE;
    hidden.control_chars[VEOL as usize] = interrupt;
    tcsetattr(terminal, SetArg::TCSANOW, &hidden).context("switch the terminal's echo off")?;
    ask();
    let line = read_line(input, interrupt);
    tcsetattr(terminal, SetArg::TCSANOW, &original).context("switch the terminal's echo on")?;
    line.context("read standard input")
}

/// Reads one line. Returns `None` at the byte `interrupt`.
fn read_line(input: impl BufRead, interrupt: u8) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    for byte in Read::bytes(input) {
        match byte? {
            b'\n' => break,
            byte if byte == interrupt => return Ok(None),
            byte => line.push(byte),
        }
    }
    String::from_utf8(line).map(Some).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{BufReader, Write};

    use nix::pty::openpty;

    use super::*;

    #[test]
    fn echo_is_restored_after_enter_and_ctrl_c() {
        for (typed, expected) in [("key\n", Some("key")), ("ke\x03\n", None)] {
            let pty = openpty(None, None).unwrap();
            let mut keyboard = File::from(pty.master);
            let terminal = File::from(pty.slave);
            let has_echo = || {
                tcgetattr(&terminal)
                    .unwrap()
                    .local_flags
                    .contains(LocalFlags::ECHO)
            };
            let keys = tcgetattr(&terminal).unwrap().control_chars;
            let ask = || {
                assert!(!has_echo());
                keyboard.write_all(typed.as_bytes()).unwrap();
            };
            let line = read_hidden(terminal.as_fd(), BufReader::new(&terminal), ask).unwrap();
            assert_eq!(line.as_deref(), expected);
            assert!(has_echo());
            assert_eq!(tcgetattr(&terminal).unwrap().control_chars, keys);
        }
    }
}
