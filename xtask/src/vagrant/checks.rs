//! Lists the checks of the testbed in their order, and holds what they share.
//!
//! The client is the host of the machines. No check asserts a time, because emulation is tens of times slower
//! than a real machine.

mod failures;
mod interfaces;
mod services;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::client::{Background, replies};
use skep_tests::swarm::{self, Docker};
use skep_tests::{Output, wait};

use super::TIMEOUT;
use super::guest::{Guest, on_all, private_address};
use super::host::Host;
use crate::step;

type Check = fn(&Testbed) -> Result<()>;

/// Later checks use the service that `services::deploy` creates. The bond comes last, because it stays.
const CHECKS: [(&str, Check); 11] = [
    ("two kernels in one swarm", services::kernels),
    ("deploy a task on each node", services::deploy),
    ("the routing mesh", services::mesh),
    ("virtual IPs and DNS", services::overlay),
    ("kernel WireGuard", services::wireguard),
    ("IPsec between the hosts", interfaces::ipsec),
    ("a client in a VLAN", interfaces::vlan),
    ("a floating IP through a power cut", failures::power_cut),
    (
        "a rolling update while a node boots",
        failures::update_during_boot,
    ),
    ("a reboot", failures::reboot),
    ("the failover of a bond", interfaces::bond),
];

/// The service that the Vagrantfile deploys, and its published port.
const EXAMPLE: &str = "whoami_whoami";
const EXAMPLE_PORT: u16 = 8000;
/// The global service of the checks, and its published port. Each task has the host name of its node.
const PEER: &str = "peer";
const PEER_PORT: u16 = 8080;
/// libvirt gives the host the first address of a network.
const CLIENT: Ipv4Addr = private_address(1);
/// A hash picks the task for each connection. With this many requests for each task, all of them respond.
const REQUESTS_PER_TASK: usize = 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Each poll starts a program, which takes CPU time from an emulated node.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

struct Testbed<'a> {
    host: &'a Host,
    guests: &'a [Guest<'a>],
}

pub fn run(host: &Host, guests: &[Guest]) -> Result<()> {
    let testbed = Testbed { host, guests };
    for (name, check) in CHECKS {
        step::timed(name, || check(&testbed))?;
    }
    step::timed("the swarm is healthy", || testbed.wait_until_healthy())
}

/// Repeats `probe` until it succeeds, and shows progress meanwhile.
fn eventually<T>(what: &str, mut probe: impl FnMut() -> Result<T>) -> Result<T> {
    step::with_progress(&format!("wait for {what}"), || {
        Ok(wait::every(POLL_INTERVAL, what, TIMEOUT, || probe().map(Some))?.0)
    })
}

impl Testbed<'_> {
    fn first(&self) -> &Guest<'_> {
        &self.guests[0]
    }

    fn last(&self) -> &Guest<'_> {
        &self.guests[self.guests.len() - 1]
    }

    /// The arguments of `skep-testbox` for enough requests to reach every task of [`PEER`].
    fn get_arguments(&self, url: &str) -> String {
        let count = REQUESTS_PER_TASK * self.guests.len();
        format!(
            "get {url} --count {count} --timeout-ms {}",
            REQUEST_TIMEOUT.as_millis()
        )
    }

    /// Fails unless all requests in `output` succeeded, and the task on each node responded. With `client`,
    /// the tasks must have seen that address.
    fn ensure_all_tasks_respond(&self, output: &Output, client: Option<Ipv4Addr>) -> Result<()> {
        let mut responded = BTreeSet::new();
        for reply in replies(output)? {
            let server = reply.server_info()?;
            ensure!(
                client.is_none_or(|client| server.client == client.to_string()),
                "the task on {} saw the client as {}",
                server.hostname,
                server.client
            );
            responded.insert(server.hostname);
        }
        ensure!(
            responded.iter().eq(self.guests.iter().map(|guest| &guest.name)),
            "only the tasks on {responded:?} responded to `{}`",
            output.command
        );
        Ok(())
    }

    /// Requests [`PEER`] from the client through `address`.
    fn check_mesh_at(&self, address: Ipv4Addr) -> Result<()> {
        let arguments = self.get_arguments(&format!("http://{address}:{PEER_PORT}/"));
        let output = self
            .host
            .client
            .testbox(&arguments.split(' ').collect::<Vec<_>>())?;
        self.ensure_all_tasks_respond(&output, Some(CLIENT))
    }

    /// Requests [`PEER`] by `name` from its task on each node.
    fn check_overlay(&self, name: &str) -> Result<()> {
        let arguments = self.get_arguments(&format!("http://{name}/"));
        on_all(self.guests, |guest| {
            self.ensure_all_tasks_respond(&in_task(guest, &arguments)?, None)
        })?;
        Ok(())
    }

    /// Sends five requests a second, until it is stopped.
    fn start_requests(&self, address: Ipv4Addr, port: u16) -> Result<Background> {
        let url = format!("http://{address}:{port}/");
        let interval = Duration::from_millis(200);
        let count = (TIMEOUT.as_millis() / interval.as_millis()).try_into()?;
        self.host.client.start_get(&url, count, interval, REQUEST_TIMEOUT)
    }

    fn wait_for_replicas(&self, service: &str, count: usize) -> Result<()> {
        eventually(&format!("{count} tasks of {service}"), || {
            let replicas = swarm::replicas(self.first(), service)?;
            ensure!(replicas == format!("{count}/{count}"), "{replicas}");
            Ok(())
        })
    }

    /// Waits until each node runs a task of [`PEER`], and serves all of them.
    fn wait_for_mesh(&self) -> Result<()> {
        self.wait_for_replicas(PEER, self.guests.len())?;
        eventually("the mesh on all nodes", || {
            self.guests
                .iter()
                .try_for_each(|guest| self.check_mesh_at(guest.address))
        })
    }

    fn wait_until_healthy(&self) -> Result<()> {
        eventually("`skep status` on all nodes", || {
            on_all(self.guests, |guest| {
                let status = guest.sh("skep status")?;
                ensure!(status.starts_with("healthy"), "{}: {status}", guest.name);
                Ok(())
            })
            .map(drop)
        })
    }
}

/// Runs `skep-testbox` in the task of [`PEER`] on this node.
fn in_task(guest: &Guest, arguments: &str) -> Result<Output> {
    let container = guest.docker_ok(&["ps", "--quiet", "--filter", &format!("name=^{PEER}\\.")])?;
    let script = format!("docker exec {container} skep-testbox {arguments}");
    guest.exec(&["sh", "-c", &script])
}
