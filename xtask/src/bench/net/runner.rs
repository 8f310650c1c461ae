//! Starts the servers for `bench net`, and runs one measurement from a client to a server. Also sets the
//! scheduling priority of both.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::namespaces::Namespaces;
use skep_tests::{command, testbox, until};

use super::workload::{Sample, Workload};

/// The port of every server.
pub const PORT: u16 = 9000;

/// One-thread workloads bring their own server. They add this to the server's port and to the dialed port.
pub const ONE_THREAD_OFFSET: u16 = 100;

/// The wildcard listen address.
pub const ANY: &str = "0.0.0.0";

/// Longer than any single measurement takes.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A command prefix that sets the scheduling policy and priority.
pub type Priority = [&'static str; 3];
/// Real-time priority, so that other load such as a build does not distort the results. The policy is
/// round-robin, or one of many streams would starve.
const REALTIME_PRIORITY: Priority = ["chrt", "--rr", "10"];
pub const NORMAL_PRIORITY: Priority = ["chrt", "--other", "0"];

/// The executable for clients and servers, and its priority.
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
            priority: if smoke { NORMAL_PRIORITY } else { REALTIME_PRIORITY },
        })
    }
}

/// Starts a server in `space`, or in the network namespace at the path `netns` inside it. The server is
/// pinned to another CPU than the client, if there is one. It exits with the space.
pub fn serve(space: &Namespaces, netns: Option<&str>, testbox: &Testbox, listen: &str) -> Result<()> {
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

/// The path from a network namespace to an address. The client enters only a container's network namespace,
/// so the container's resource limits do not apply.
#[derive(Clone)]
pub struct NetworkPath {
    pub netns: String,
    pub testbox: Testbox,
    pub destination: String,
    /// The network namespace that `destination` leads to. One-thread workloads need it.
    pub server_netns: Option<String>,
}

impl NetworkPath {
    /// Runs a skep-testbox command, with the destination as its first argument.
    pub fn run_testbox(&self, command: &str, arguments: &[&str]) -> Result<String> {
        self.run_testbox_to(&self.destination, command, arguments)
    }

    fn run_testbox_to(&self, destination: &str, command: &str, arguments: &[&str]) -> Result<String> {
        let mut nsenter = Command::new(self.testbox.priority[0]);
        nsenter
            .args(&self.testbox.priority[1..])
            .arg("nsenter")
            .arg(format!("--net={}", self.netns))
            .arg(&self.testbox.path)
            .args([command, destination])
            .args(arguments);
        command::run(&mut nsenter, TIMEOUT)?.ok()
    }

    /// Waits until the server responds. Routes, tunnels and names may appear later than the server's
    /// container.
    pub fn wait_until_ready(&self, workload: &Workload) -> Result<()> {
        until(&format!("a response from {}", self.destination), TIMEOUT, || {
            let sample = self.run(workload, Duration::from_millis(5))?;
            Ok((sample.count > 0).then_some(()))
        })?;
        Ok(())
    }

    pub fn run(&self, workload: &Workload, duration: Duration) -> Result<Sample> {
        let ms = duration.as_millis().to_string();
        let options = ["--cpu", "0", "--ms", &ms];
        let arguments = [&options[..], workload.arguments].concat();
        let text = if workload.is_one_thread {
            self.run_one_thread(&arguments)?
        } else {
            self.run_testbox("load", &arguments)?
        };
        serde_json::from_str(&text).with_context(|| format!("invalid output of load: {text:?}"))
    }

    fn run_one_thread(&self, arguments: &[&str]) -> Result<String> {
        let netns = self.server_netns.as_deref().context("the path names no server")?;
        let mut destination: SocketAddr = self.destination.parse()?;
        destination.set_port(destination.port() + ONE_THREAD_OFFSET);
        let port = (PORT + ONE_THREAD_OFFSET).to_string();
        let server = ["--netns", netns, "--port", &port];
        self.run_testbox_to(
            &destination.to_string(),
            "pair",
            &[&server[..], arguments].concat(),
        )
    }
}

/// The machine's one-minute load average.
pub fn load_average() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/loadavg").context("read /proc/loadavg")?;
    let first = text.split_whitespace().next().context("/proc/loadavg is empty")?;
    first.parse().context("/proc/loadavg")
}
