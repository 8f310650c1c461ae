//! Reads confirmations and passwords from the terminal.

use std::io::{IsTerminal, stdin};

use anyhow::{Context, ensure};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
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
fn prompt(question: &str) -> anyhow::Result<String> {
    if stdin().is_terminal() {
        say_error!("{question}");
    }
    let mut line = String::new();
    stdin().read_line(&mut line).context("read standard input")?;
    Ok(line.trim().to_string())
}

/// Like `prompt`, but turns off the terminal's echo.
pub fn prompt_hidden(question: &str) -> anyhow::Result<String> {
    let Ok(original) = tcgetattr(stdin()) else {
        return prompt(question);
    };
    let mut hidden = original.clone();
    hidden.local_flags.remove(LocalFlags::ECHO);
    tcsetattr(stdin(), SetArg::TCSANOW, &hidden).context("switch the terminal's echo off")?;
    let input = prompt(question);
    tcsetattr(stdin(), SetArg::TCSANOW, &original).context("switch the terminal's echo on")?;
    input
}
