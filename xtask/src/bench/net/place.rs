//! Starts the servers for `bench net`, and runs one measurement from a client to a server. Also sets the scheduling priority of both.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::space::Space;
use skep_tests::{command, testbox, until};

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
const AHEAD: Priority = ["chrt", "--rr", "10"];
/// As everything else.
pub const ALIKE: Priority = ["chrt", "--other", "0"];

/// The program of clients and servers, and its priority.
#[derive(Clone)]
pub struct Testbox {
    pub path: PathBuf,
    pub priority: Priority,
}

impl Testbox {
    /// A smoke run uses the normal priority, because real-time load would starve other tests.
    pub fn build(smoke: bool) -> Result<Self> {
        Ok(Self {
            path: testbox::build()?,
            priority: if smoke { ALIKE } else { AHEAD },
        })
    }
}

/// Starts a target in a space, or in another network namespace of it (a path there). On another CPU than what talks to it, if there
/// is one. It ends with the space.
pub fn serve(space: &Space, netns: Option<&str>, testbox: &Testbox, listen: &str) -> Result<()> {
    let mut command = space.command(testbox.priority[0]);
    command.args(&testbox.priority[1..]);
    if let Some(netns) = netns {
        command.args(["nsenter", &format!("--net={netns}")]);
    }
    let last = std::thread::available_parallelism()?.get() - 1;
    command
        .arg(&testbox.path)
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
    pub testbox: Testbox,
    pub to: String,
}

impl Way {
    /// skep-testbox with a command that begins with an address.
    pub fn testbox(&self, command: &str, arguments: &[&str]) -> Result<String> {
        let mut nsenter = Command::new(self.testbox.priority[0]);
        nsenter
            .args(&self.testbox.priority[1..])
            .arg("nsenter")
            .arg(format!("--net={}", self.netns))
            .arg(&self.testbox.path)
            .args([command, &self.to])
            .args(arguments);
        command::run(&mut nsenter, PATIENCE)?.ok()
    }

    /// Waits until the server responds. Routes, tunnels and names may appear later than the server's container.
    pub fn wait_until_ready(&self, work: &Work) -> Result<()> {
        until(&format!("a response from {}", self.to), PATIENCE, || {
            let sample = self.run(work, Duration::from_millis(5))?;
            Ok((sample.count > 0).then_some(()))
        })?;
        Ok(())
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
