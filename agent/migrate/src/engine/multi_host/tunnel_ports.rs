//! Checks that every host reaches every other host on the UDP ports of encrypted networks. With a closed
//! port, a service would leave Docker Swarm and then lose its connections between hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use skep_model::NodeId;

use super::migrator::Migrator;
use super::progress_record::Host;
use super::protocol::HostRequest;
use crate::core::swarmkit::OldSwarm;
use crate::core::tunnel_ports::{Arrivals, describe, encrypted_networks, missing, ports};
use crate::engine::retry::retry;

/// How long lost probes are repeated. A probe may have to wait for ARP.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

impl Migrator {
    /// Does nothing if the swarm has no encrypted network. A host that has moved only sends probes, because
    /// its agent may hold the ports.
    pub async fn check_tunnel_ports(&self, old: &OldSwarm) -> anyhow::Result<()> {
        let networks = encrypted_networks(old);
        if networks.is_empty() {
            return Ok(());
        }
        let hosts = &self.record.hosts;
        let open = |host: &Host| HostRequest::OpenTunnelPorts {
            address: host.address,
        };
        let listeners = hosts.iter().filter(|host| !self.record.moved.contains(&host.id));
        let addresses: Vec<IpAddr> = self.call_all(listeners.clone(), open).await?;
        let addresses = listeners.map(|host| &host.id).zip(addresses).collect();
        let mut arrivals = hosts
            .iter()
            .map(|host| (host.id.clone(), BTreeSet::new()))
            .collect();
        let result = retry(PROBE_TIMEOUT, async || {
            self.probe(&addresses, &mut arrivals).await
        })
        .await;
        self.broadcast(HostRequest::CloseTunnelPorts).await?;
        result.with_context(|| {
            let [first, second] = ports();
            format!(
                "in Skep, encrypted networks ({}) need UDP {first} and {second}. Open both ports between all hosts",
                networks.join(", ")
            )
        })
    }

    /// Sends the probes that have not arrived, and updates `arrivals`. Fails if some are still missing.
    async fn probe(
        &self,
        addresses: &BTreeMap<&NodeId, IpAddr>,
        arrivals: &mut Arrivals,
    ) -> anyhow::Result<()> {
        let hosts = &self.record.hosts;
        let mut probes = missing(arrivals);
        probes.retain(|probe| addresses.contains_key(probe.receiver));
        let send = |host: &Host| {
            let own = probes.iter().filter(|probe| *probe.sender == host.id);
            HostRequest::SendProbes {
                sender: host.id.clone(),
                targets: own
                    .map(|probe| SocketAddr::new(addresses[probe.receiver], probe.port))
                    .collect(),
            }
        };
        self.call_all::<()>(hosts, send).await?;
        *arrivals = self.query_all(HostRequest::ReceivedProbes).await?;
        let name = |id: &NodeId| {
            hosts
                .iter()
                .find(|host| host.id == *id)
                .map_or("", |host| &host.name)
        };
        let mut probes = missing(arrivals);
        probes.retain(|probe| addresses.contains_key(probe.receiver));
        ensure!(probes.is_empty(), describe(&probes, name));
        Ok(())
    }
}
