//! The two nodes that these tests share. Each node runs dockerd and only the network part of Skep. This file
//! defines their initial networks and addresses, and the commands that tests send to them.

use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use skep_tests::{Cluster, Node, Output, newest_nft, until};

use super::DEFAULT_TIMEOUT;

/// Two nodes that run dockerd and only the agent's network part. Node 1 has the newest `nft`, and node 2 has
/// this machine's.
pub struct Fixture {
    pub cluster: Cluster,
    alone: Mutex<NetworkProcess>,
    other: Mutex<NetworkProcess>,
}

/// The initial assignments of node 1. Addresses of attachments that only one node uses do no harm on the
/// other.
const ITEMS: [&str; 9] = [
    "peer 1 192.168.50.1",
    "peer 2 192.168.50.2",
    "network app 4097 10.0.1.0/24 10.0.1.1 -",
    "network inside 4098 10.0.2.0/24 10.0.2.1 internal",
    "network ingress 4096 10.255.0.0/16 10.255.0.1 ingress",
    "attachment a1 app 10.0.1.10/24",
    "attachment a2 app 10.0.1.11/24",
    "attachment a3 inside 10.0.2.10/24",
    "attachment a4 ingress 10.255.0.11/16",
];

/// Stale rules that node 1 finds when it starts. Newer versions of nft cannot name this chain, because
/// `tunnel` is a keyword there.
const OLD_RULES: &str =
    "table inet skep { chain tunnel { type filter hook output priority raw; policy accept; }; }";

struct NetworkProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// The PID inside the namespaces.
    pid: String,
}

impl Fixture {
    pub fn make() -> Result<Self> {
        let cluster = Cluster::builder("nettest").nodes(2).without_agent().build()?;
        println!("{}", cluster.summary());
        cluster.node(1).exec(&["nft", OLD_RULES])?.ok()?;
        let fixture = Self {
            alone: Mutex::new(NetworkProcess::start(
                cluster.node(1),
                cluster.node(1).address(),
                &[],
            )?),
            other: Mutex::new(NetworkProcess::start(
                cluster.node(2),
                cluster.node(2).address(),
                &[],
            )?),
            cluster,
        };
        for line in ITEMS {
            fixture.request(line)?;
            fixture.request_other(line)?;
        }
        fixture.request_other("attachment b1 app 10.0.1.20/24")?;
        fixture.request_other("attachment b2 ingress 10.255.0.20/16")?;
        Ok(fixture)
    }

    /// As [`Self::request`], for node 2.
    pub fn request_other(&self, line: &str) -> Result<String> {
        self.other.lock().request(line)
    }

    /// Kills node 1's network and starts it again, as after a crash. It knows [`ITEMS`] and these.
    pub fn restart(&self, more: &[&str]) -> Result<()> {
        self.restart_at(self.node().address(), more)
    }

    /// Restarts the agent like [`Self::restart`], with `address` as its data path address.
    pub fn restart_at(&self, address: Ipv4Addr, more: &[&str]) -> Result<()> {
        let mut alone = self.alone.lock();
        self.sh(&format!("kill -9 {}", alone.pid))?;
        alone.child.wait()?;
        *alone = NetworkProcess::start(self.node(), address, &[&ITEMS[..], more].concat())?;
        Ok(())
    }

    /// Sends a line to both nodes.
    pub fn request_both(&self, line: &str) -> Result<()> {
        self.request(line)?;
        self.request_other(line)?;
        Ok(())
    }

    pub fn node(&self) -> &Node {
        self.cluster.node(1)
    }

    /// Sends a line to node 1's network, and returns the response. An error response is an error.
    pub fn request(&self, line: &str) -> Result<String> {
        self.alone.lock().request(line)
    }

    pub fn sh(&self, line: &str) -> Result<String> {
        self.node().exec(&["sh", "-c", line])?.ok()
    }

    pub fn run(&self, network: &str, address: &str, name: &str) -> Result<String> {
        start(self.node(), network, address, name, &[])
    }
}

/// Starts a container that serves on port 80. `name` must not be a hexadecimal number such as `c2`: Docker
/// takes an unknown name for the prefix of an id, and would remove another container whose id begins with it.
pub fn start(node: &Node, network: &str, address: &str, name: &str, more: &[&str]) -> Result<String> {
    // Removes the container that a failed test may have left.
    node.docker(&["rm", "-f", name])?;
    let attachment = ["--network", network, "--ip", address];
    let id = node.docker_ok(
        &[
            &["run", "-d", "--name", name],
            &attachment[..],
            more,
            &["skep-test"],
        ]
        .concat(),
    )?;
    until("the server listens", DEFAULT_TIMEOUT, || {
        let own = inside(node, name, "skep-testbox get http://127.0.0.1/")?;
        Ok(own.stdout.contains("hostname").then_some(()))
    })?;
    Ok(id)
}

/// Runs a line in a container.
pub fn inside(node: &Node, container: &str, line: &str) -> Result<Output> {
    node.docker(&["exec", container, "sh", "-c", line])
}

impl NetworkProcess {
    fn start(node: &Node, address: Ipv4Addr, known: &[&str]) -> Result<Self> {
        let mut command = node.space()?.command(std::env::current_exe()?);
        command.args(["alone", &node.number().to_string(), &address.to_string()]);
        command.args(known);
        if node.number() == 1 {
            ensure!(
                newest_nft::is_installed(),
                "run cargo xtask setup: the newest nft is missing"
            );
            let path = std::env::var("PATH").context("PATH")?;
            command.env("PATH", format!("{}:{path}", newest_nft::bin_dir().display()));
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = child.stdin.take().context("standard input")?;
        let output = BufReader::new(child.stdout.take().context("standard output")?);
        let mut alone = Self {
            child,
            input,
            output,
            pid: String::new(),
        };
        let ready = alone.read()?;
        alone.pid = ready
            .strip_prefix("ready ")
            .with_context(|| ready.clone())?
            .to_string();
        Ok(alone)
    }

    fn request(&mut self, line: &str) -> Result<String> {
        writeln!(self.input, "{line}")?;
        let response = self.read()?;
        ensure!(!response.starts_with("error"), "{line}: {response}");
        Ok(response)
    }

    fn read(&mut self) -> Result<String> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        Ok(line.trim().to_string())
    }
}

impl Drop for NetworkProcess {
    fn drop(&mut self) {
        // It does not matter if the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
