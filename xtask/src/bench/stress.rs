//! Runs stress-ng during a measurement.

use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

/// A running stress-ng. It is stopped on drop.
pub struct Stress(Child);

impl Stress {
    /// Starts stress-ng with `options`, for at most `seconds`.
    pub fn start(options: &[&str], seconds: u64) -> Result<Self> {
        let mut command = Command::new("stress-ng");
        command.args(options).args(["--timeout", &seconds.to_string()]);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Self(command.spawn().context("start stress-ng")?))
    }
}

impl Drop for Stress {
    fn drop(&mut self) {
        // SIGTERM lets stress-ng stop its workers.
        let pid = nix::unistd::Pid::from_raw(i32::try_from(self.0.id()).unwrap_or(0));
        if !matches!(self.0.try_wait(), Ok(Some(_)))
            && let Err(error) = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM)
        {
            eprintln!("stop stress-ng: {error}");
        }
        if let Err(error) = self.0.wait() {
            eprintln!("wait for stress-ng: {error}");
        }
    }
}
