//! Holds what the checks share: the services, the requests to them, and the waits.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::client::{Background, replies};
use skep_tests::swarm::{self, Docker};
use skep_tests::{Output, wait};

use crate::step;
use crate::vagrant::guest::{Guest, on_all, private_address};
use crate::vagrant::host::{Host, TIMEOUT};

/// The service that the Vagrantfile deploys, and its published port.
pub const EXAMPLE: &str = "whoami_whoami";
pub const EXAMPLE_PORT: u16 = 8000;
/// The global service of the checks, and its published port. Each task has the host name of its node.
pub const PEER: &str = "peer";
pub const PEER_PORT: u16 = 8080;
/// libvirt gives the host the first address of a network.
const CLIENT: Ipv4Addr = private_address(1);
/// A hash picks the task for each connection. With this many requests for each task, all of them respond.
const REQUESTS_PER_TASK: usize = 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Each poll starts a program, which takes CPU time from an emulated node.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

pub struct Testbed<'a> {
    pub host: &'a Host,
    pub guests: &'a [Guest<'a>],
}

/// Repeats `probe` until it succeeds, and shows progress meanwhile.
pub fn eventually<T>(what: &str, mut probe: impl FnMut() -> Result<T>) -> Result<T> {
    step::with_progress(&format!("wait for {what}"), || {
        Ok(wait::every(POLL_INTERVAL, what, TIMEOUT, || probe().map(Some))?.0)
    })
}

impl Testbed<'_> {
    pub fn first(&self) -> &Guest<'_> {
        &self.guests[0]
    }

    pub fn last(&self) -> &Guest<'_> {
        &self.guests[self.guests.len() - 1]
    }

    /// The arguments of `skep-testbox` for enough requests to reach every task of [`PEER`].
    pub fn get_arguments(&self, url: &str) -> String {
        let count = REQUESTS_PER_TASK * self.guests.len();
        format!(
            "get {url} --count {count} --timeout-ms {}",
            REQUEST_TIMEOUT.as_millis()
        )
    }

    /// Fails unless all requests in `output` succeeded, and the task on each node responded. With `client`,
    /// the tasks must have seen that address.
    pub fn ensure_all_tasks_respond(&self, output: &Output, client: Option<Ipv4Addr>) -> Result<()> {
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
    pub fn check_mesh_at(&self, address: Ipv4Addr) -> Result<()> {
        let arguments = self.get_arguments(&format!("http://{address}:{PEER_PORT}/"));
        let output = self
            .host
            .client
            .testbox(&arguments.split(' ').collect::<Vec<_>>())?;
        self.ensure_all_tasks_respond(&output, Some(CLIENT))
    }

    /// Requests [`PEER`] by `name` from its task on each node.
    pub fn check_overlay(&self, name: &str) -> Result<()> {
        let arguments = self.get_arguments(&format!("http://{name}/"));
        on_all(self.guests, |guest| {
            self.ensure_all_tasks_respond(&in_task(guest, &arguments)?, None)
        })?;
        Ok(())
    }

    /// Sends five requests a second, until it is stopped.
    pub fn start_requests(&self, address: Ipv4Addr, port: u16) -> Result<Background> {
        let url = format!("http://{address}:{port}/");
        let interval = Duration::from_millis(200);
        let count = (TIMEOUT.as_millis() / interval.as_millis()).try_into()?;
        self.host.client.start_get(&url, count, interval, REQUEST_TIMEOUT)
    }

    pub fn wait_for_replicas(&self, service: &str, count: usize) -> Result<()> {
        eventually(&format!("{count} tasks of {service}"), || {
            let replicas = swarm::replicas(self.first(), service)?;
            ensure!(replicas == format!("{count}/{count}"), "{replicas}");
            Ok(())
        })
    }

    /// Waits until each node runs a task of [`PEER`], and serves all of them.
    pub fn wait_for_mesh(&self) -> Result<()> {
        self.wait_for_replicas(PEER, self.guests.len())?;
        eventually("the mesh on all nodes", || {
            self.guests
                .iter()
                .try_for_each(|guest| self.check_mesh_at(guest.address))
        })
    }

    pub fn wait_until_healthy(&self) -> Result<()> {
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
pub fn in_task(guest: &Guest, arguments: &str) -> Result<Output> {
    let container = guest.docker_ok(&["ps", "--quiet", "--filter", &format!("name=^{PEER}\\.")])?;
    let script = format!("docker exec {container} skep-testbox {arguments}");
    guest.exec(&["sh", "-c", &script])
}
