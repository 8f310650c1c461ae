//! Finds the firewall rules in the iptables chain `DOCKER-USER`, and parses the option `--allow` that replaces them.
//!
//! Traffic to Skep's published ports bypasses that chain. So if a rule in the chain blocks a port, the migration would open that port.

use std::str::FromStr;

use skep_swarm::core::allow;
use skep_swarm::core::state::ClusterState;

const PREFIX: &str = "-A DOCKER-USER ";

/// Who may connect to published ports: the value of `--allow [SERVICE=]NETWORKS`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Allowed {
    /// `None`: all services that are not named.
    pub service: Option<String>,
    /// A valid value of the label `skep.ingress.allow`.
    pub networks: String,
}

impl FromStr for Allowed {
    type Err = String;

    fn from_str(text: &str) -> Result<Allowed, String> {
        let (service, networks) = match text.split_once('=') {
            Some((service, networks)) => (Some(service.to_string()), networks),
            None => (None, text),
        };
        allow::parse(networks)?;
        let networks = networks.to_string();
        Ok(Allowed { service, networks })
    }
}

/// The rules of `DOCKER-USER` in the output of `iptables-save`. Empty if none of them can stop a packet.
pub fn rules(saved: &str) -> Vec<String> {
    let rules = saved.lines().filter(|line| line.starts_with(PREFIX));
    let rules: Vec<String> = rules.map(String::from).collect();
    let lets_pass = |rule: &String| rule.ends_with(" -j RETURN") || rule.ends_with(" -j ACCEPT");
    if rules.iter().all(lets_pass) {
        Vec::new()
    } else {
        rules
    }
}

/// Whether the move could open a port: there are such rules and published ports, and the swarm has no default of who may connect.
pub fn is_unanswered(rules: &[String], state: &ClusterState) -> bool {
    let cluster = state.cluster.as_ref();
    let has_default = cluster.is_some_and(|cluster| cluster.spec.labels.contains_key(allow::LABEL));
    let has_ports = state.services.values().any(|service| !service.ports.is_empty());
    !rules.is_empty() && has_ports && !has_default
}
