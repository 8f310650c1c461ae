//! Runs commands as root in one machine of the testbed, over SSH. Also reboots the machine, and cuts its power.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use skep_tests::Output;
use skep_tests::command::{self, quote};
use skep_tests::swarm::Docker;

use super::host::{Host, TIMEOUT};
use crate::package::write;

/// All commands share one connection, because an emulated machine needs seconds for a handshake.
const SSH_OPTIONS: &str = "ControlMaster auto\nControlPath /run/ssh-%n\nControlPersist yes\nServerAliveInterval 30\nConnectTimeout 120\n";

pub struct Guest<'a> {
    host: &'a Host,
    /// The name in Vagrant, in libvirt and in the swarm.
    pub name: String,
    /// The address in the private network, on `eth1`. SSH uses `eth0`, so it works while `eth1` is changed.
    pub address: Ipv4Addr,
}

/// Returns an address in the Vagrantfile's private network.
pub const fn private_address(last_byte: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 56, last_byte)
}

/// Runs `work` for all machines in parallel.
pub fn on_all<T: Send>(guests: &[Guest], work: impl Fn(&Guest) -> Result<T> + Sync) -> Result<Vec<T>> {
    std::thread::scope(|scope| {
        let running: Vec<_> = guests.iter().map(|guest| scope.spawn(|| work(guest))).collect();
        let results = running.into_iter().map(|job| job.join());
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

impl<'a> Guest<'a> {
    /// The machines must be running.
    pub fn all(host: &'a Host, count: usize) -> Result<Vec<Self>> {
        let config = format!("{SSH_OPTIONS}{}\n", host.ssh_config()?);
        write(&host.dir.join("ssh-config"), &config)?;
        let guests = (1..=u8::try_from(count)?).map(|number| Self {
            host,
            name: format!("node{number}"),
            address: private_address(10 + number),
        });
        Ok(guests.collect())
    }

    /// A non-zero exit code is not an error.
    pub fn exec(&self, arguments: &[&str]) -> Result<Output> {
        let words: Vec<String> = arguments.iter().map(|word| quote(word)).collect();
        let line = format!("sudo {}", words.join(" "));
        let mut output = command::run(self.command("ssh").args([&self.name, &line]), TIMEOUT)?;
        output.command = format!("{}: {}", self.name, words.join(" "));
        Ok(output)
    }

    /// Runs a shell script, which ends at its first error. Returns the standard output.
    pub fn sh(&self, script: &str) -> Result<String> {
        self.exec(&["sh", "-ec", script])?.ok()
    }

    pub fn upload(&self, from: &Path, to: &str) -> Result<()> {
        let mut scp = self.command("scp");
        scp.arg(from).arg(format!("{}:upload", self.name));
        command::run(&mut scp, TIMEOUT)?.ok()?;
        self.exec(&["mv", "upload", to])?.ok().map(drop)
    }

    pub fn reboot(&self) -> Result<()> {
        self.disconnect()?;
        self.host.vagrant(&["reload", "--no-provision", &self.name])
    }

    pub fn cut_power(&self) -> Result<()> {
        self.disconnect()?;
        self.host.virsh(&["destroy", &self.name]).map(drop)
    }

    pub fn boot(&self) -> Result<()> {
        self.host.vagrant(&["up", &self.name])
    }

    /// Ends the shared connection. Otherwise, the next command would wait for its timeout.
    fn disconnect(&self) -> Result<()> {
        self.sh("true")?;
        command::run(self.command("ssh").args(["-O", "exit", &self.name]), TIMEOUT)?.ok()?;
        Ok(())
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.host.client.space().command(program);
        command.arg("-F").arg(self.host.dir.join("ssh-config"));
        command
    }
}

impl Docker for Guest<'_> {
    fn docker(&self, arguments: &[&str]) -> Result<Output> {
        self.exec(&[&["docker"], arguments].concat())
    }
}
