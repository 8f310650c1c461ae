//! Evaluates the check of the UDP ports that encrypted networks need in Skep. Docker Swarm uses IPsec, so a
//! firewall that was set up for it may block these ports.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::NodeId;
use skep_network::encryption::core::tunnel;
use skep_orchestrator::network::encryption::ENCRYPTED_OPTION;

use super::swarmkit::OldSwarm;

/// The sender of a probe that has arrived, and the port on which it did.
pub type Arrival = (NodeId, u16);
/// The probes that have arrived at each host. Every host has an entry.
pub type Arrivals = BTreeMap<NodeId, BTreeSet<Arrival>>;

/// A probe from one host to a port of another.
pub struct Probe<'a> {
    pub sender: &'a NodeId,
    pub receiver: &'a NodeId,
    pub port: u16,
}

/// A node alternates between the two ports, so a closed second port would show only at a key rotation.
pub fn ports() -> [u16; 2] {
    [0, 1].map(tunnel::port)
}

/// The names of the swarm's encrypted overlay networks.
pub fn encrypted_networks(old: &OldSwarm) -> Vec<&str> {
    let specs = old.networks.iter().map(|network| &network.spec);
    let specs = specs.filter(|spec| !spec.is_node_local() && spec.options.contains_key(ENCRYPTED_OPTION));
    specs.map(|spec| spec.name.as_str()).collect()
}

/// Returns the probes that have not arrived, ordered by receiver and port.
pub fn missing(arrivals: &Arrivals) -> Vec<Probe<'_>> {
    let mut probes = Vec::new();
    for (receiver, arrived) in arrivals {
        for port in ports() {
            let is_missing =
                |sender: &&NodeId| *sender != receiver && !arrived.contains(&((*sender).clone(), port));
            let senders = arrivals.keys().filter(is_missing);
            probes.extend(senders.map(|sender| Probe {
                sender,
                receiver,
                port,
            }));
        }
    }
    probes
}

/// Describes the result of [`missing`] for the user.
pub fn describe<'a>(missing: &[Probe<'_>], name: impl Fn(&NodeId) -> &'a str) -> String {
    let ports = missing.chunk_by(|a, b| (a.receiver, a.port) == (b.receiver, b.port));
    let texts = ports.map(|probes| {
        let senders = Vec::from_iter(probes.iter().map(|probe| name(probe.sender))).join(", ");
        let Probe { receiver, port, .. } = probes[0];
        format!("UDP {port} of {} is closed to {senders}", name(receiver))
    });
    Vec::from_iter(texts).join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_port_must_be_open_in_each_direction() {
        let hosts = ["a", "b", "c"];
        let closed = |lost: &[(&str, &str, u16)]| {
            let arrived = |receiver: &str| {
                let all = hosts
                    .into_iter()
                    .flat_map(|sender| ports().map(|port| (sender, port)));
                all.filter(|(sender, port)| *sender != receiver && !lost.contains(&(sender, receiver, *port)))
                    .map(|(sender, port)| (sender.into(), port))
                    .collect()
            };
            let arrivals = Arrivals::from(hosts.map(|host| (host.into(), arrived(host))));
            describe(&missing(&arrivals), |id| {
                hosts.into_iter().find(|host| id == host).unwrap()
            })
        };
        assert_eq!(closed(&[]), "");
        assert_eq!(
            closed(&[("a", "b", 7948), ("c", "b", 7948), ("a", "c", 7947)]),
            "UDP 7948 of b is closed to a, c; UDP 7947 of c is closed to a"
        );
    }
}
