//! Runs a program that the user has configured, such as the hook of a cloud provider or of a DNS provider.

use std::io;
use std::path::Path;
use std::process::{Output, Stdio};

use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::Command;

use crate::chain;

/// Runs the program to its end. Dropping the future kills the program and its children.
///
/// # Errors
/// Fails if the program cannot be started, or its output cannot be read.
pub async fn run(path: &Path, arguments: &[&str]) -> io::Result<Output> {
    let mut command = Command::new(path);
    output(
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stderr(Stdio::piped()),
    )
    .await
}

/// Like [`run`], for a prepared command. The program cannot read the terminal.
///
/// # Errors
/// Fails if the program cannot be started, or its output cannot be read.
pub async fn output(command: &mut Command) -> io::Result<Output> {
    let child = command.stdout(Stdio::piped()).process_group(0).spawn()?;
    let mut group = ProcessGroup(child.id());
    let output = child.wait_with_output().await?;
    group.disarm();
    Ok(output)
}

/// Returns the last line of a program's output, truncated to `max_chars`.
pub fn last_line(output: &[u8], max_chars: usize) -> String {
    let text = String::from_utf8_lossy(output);
    let line = text.trim().lines().next_back().unwrap_or("");
    line.chars().take(max_chars).collect()
}

/// Kills a hook program and its child processes when dropped. A surviving child could act after the caller
/// has lost its lease or its leadership.
struct ProcessGroup(Option<u32>);

impl ProcessGroup {
    /// Cancels the kill on drop. Call it once the hook has exited, because the kernel may then reuse its
    /// process id.
    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let Some(id) = self.0 else { return };
        match killpg(Pid::from_raw(id.cast_signed()), Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => tracing::warn!(error = %chain(&error), "cannot kill a hook"),
        }
    }
}
