//! Starts the servers for `bench net`, and runs one measurement from a client to a server. Also sets the scheduling priority of both.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::command;
use skep_tests::space::Space;

use super::figures::{Sample, Work};

/// Port of every target.
pub const PORT: u16 = 9000;

/// Every address of the place.
pub const ANY: &str = "0.0.0.0";

/// Longer than any single figure takes.
const PATIENCE: Duration = Duration::from_secs(120);

/// How a program is started.
pub type Priority = [&'static str; 3];
/// Ahead of whatever else the machine does: a build beside it would be measured instead. Among themselves they take turns, or
/// one of many streams would get no CPU.
pub const AHEAD: Priority = ["chrt", "--rr", "10"];
/// As everything else.
pub const ALIKE: Priority = ["chrt", "--other", "0"];

/// Starts a target in a space, or in another network namespace of it (a path there). On another CPU than what talks to it, if there
/// is one. It ends with the space.
pub fn serve(
    space: &Space,
    netns: Option<&str>,
    testbox: &Path,
    listen: &str,
    priority: Priority,
) -> Result<()> {
    let mut command = space.command(priority[0]);
    command.args(&priority[1..]);
    if let Some(netns) = netns {
        command.args(["nsenter", &format!("--net={netns}")]);
    }
    let last = std::thread::available_parallelism()?.get() - 1;
    command
        .arg(testbox)
        .args(["target", "--port", &PORT.to_string(), "--cpu", &last.to_string()])
        .args(["--listen", listen])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .process_group(0);
    let mut child = command.spawn().context("start a target")?;
    let mut line = String::new();
    if let Some(stdout) = child.stdout.take() {
        BufReader::new(stdout).read_line(&mut line)?;
    }
    ensure!(line.trim() == "ready", "no target in {}", space.name());
    std::thread::spawn(move || child.wait());
    Ok(())
}

/// From a network namespace to an address. Of a container only the network is entered: what limits its processes is no
/// part of the way.
#[derive(Clone)]
pub struct Way {
    pub netns: String,
    pub testbox: PathBuf,
    pub to: String,
}

impl Way {
    /// skep-testbox with a command that begins with an address.
    pub fn testbox(&self, command: &str, arguments: &[&str]) -> Result<String> {
        let mut nsenter = Command::new(AHEAD[0]);
        nsenter
            .args(&AHEAD[1..])
            .arg("nsenter")
            .arg(format!("--net={}", self.netns))
            .arg(&self.testbox)
            .args([command, &self.to])
            .args(arguments);
        command::run(&mut nsenter, PATIENCE)?.ok()
    }

    pub fn run(&self, work: &Work, length: Duration) -> Result<Sample> {
        let ms = length.as_millis().to_string();
        let options = ["--cpu", "0", "--ms", &ms];
        let text = self.testbox("load", &[&options[..], work.arguments].concat())?;
        serde_json::from_str(&text).with_context(|| format!("load said {text:?}"))
    }
}

/// The machine's, over a minute.
pub fn load_average() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/loadavg").context("read /proc/loadavg")?;
    let first = text.split_whitespace().next().context("/proc/loadavg is empty")?;
    first.parse().context("/proc/loadavg")
}
