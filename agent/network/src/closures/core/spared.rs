//! The ports that stay open until the user confirms their closure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;

use crate::core::ports::{Port, describe};
use crate::core::problems::Problem;

/// A reason to close ports that an earlier build has served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Closure {
    Ufw,
    /// See `host_ports/core/client_addresses.rs`.
    ProxiedIpv6 {
        /// Whether the host filters IPv6 input. A confirmation would then admit the clients that `INPUT` refuses.
        bypasses_input: bool,
    },
}

const PROXIED_IPV6: &str = "proxied-ipv6";

impl Closure {
    /// The key in the stored file. It must never change.
    fn name(self) -> &'static str {
        match self {
            Closure::Ufw => "ufw",
            Closure::ProxiedIpv6 { .. } => PROXIED_IPV6,
        }
    }

    /// Says that the `spared` ports wait for a confirmation.
    pub fn problem(self, spared: &BTreeSet<Port>) -> Option<Problem> {
        const PROXIED: &str = "may show IPv6 clients to its container with a private address";
        let (effect, remedy, command) = match self {
            Closure::Ufw => (
                "is still open, although a rule of ufw refuses some or all of its clients",
                "to refuse those clients from now on, run this on that node",
                "skep ingress confirm",
            ),
            Closure::ProxiedIpv6 {
                bypasses_input: false,
            } => (
                PROXIED,
                "to show their own address, or refuse them if the container has no IPv6 address, run this on that node",
                "skep ingress confirm",
            ),
            Closure::ProxiedIpv6 { bypasses_input: true } => (
                PROXIED,
                "showing their own address opens the port to the clients that this host's INPUT refuses, as in Swarm. \
                 First close private ports with ufw deny or an allow list. Then run this on that node",
                "skep ingress confirm --bypass-input",
            ),
        };
        Some(Problem::warning(
            FindingId::Unconfirmed,
            format!("port {} {effect}", describe(spared)?),
            Advice::new(remedy, command),
        ))
    }
}

/// The spared ports, such as `80/tcp`, by [`Closure::name`]. A closure is missing until a build that knows it
/// has run on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spared(BTreeMap<String, BTreeSet<String>>);

impl Spared {
    /// Returns those of the `affected` ports that stay open. The first call for a closure decides for good. It
    /// spares all of them if the node `has_served` them.
    pub fn select(
        &mut self,
        closure: Closure,
        affected: &BTreeSet<Port>,
        has_served: bool,
    ) -> BTreeSet<Port> {
        let served = || {
            affected
                .iter()
                .filter(|_| has_served)
                .map(Port::to_string)
                .collect()
        };
        let spared = self.0.entry(closure.name().to_string()).or_insert_with(served);
        let is_spared = |port: &Port| spared.contains(&port.to_string());
        affected.iter().copied().filter(is_spared).collect()
    }

    /// Ends the exceptions, and returns their ports. Those for IPv6 clients stay if `keeps_proxy`.
    pub fn confirm(&mut self, keeps_proxy: bool) -> BTreeSet<String> {
        let ending = self
            .0
            .iter_mut()
            .filter(|(name, _)| !keeps_proxy || *name != PROXIED_IPV6);
        ending.flat_map(|(_, ports)| std::mem::take(ports)).collect()
    }
}

#[cfg(test)]
mod tests {
    use skep_ebpf_loader::Protocol;

    use super::*;

    fn ports(numbers: &[u16]) -> BTreeSet<Port> {
        let protocol = Protocol::Tcp;
        numbers.iter().map(|&number| Port { protocol, number }).collect()
    }

    #[test]
    fn only_the_ports_of_the_first_call_are_spared_until_confirmed() {
        let mut spared = Spared::default();
        let mut select = |numbers: &[u16]| spared.select(Closure::Ufw, &ports(numbers), true);
        assert_eq!(select(&[80]), ports(&[80]));
        // A host port is missing while its task restarts.
        assert_eq!(select(&[]), ports(&[]));
        assert_eq!(select(&[80, 81]), ports(&[80]));
        assert_eq!(serde_json::to_string(&spared).unwrap(), r#"{"ufw":["80/tcp"]}"#);
        assert_eq!(Vec::from_iter(spared.confirm(true)), ["80/tcp"]);
        assert_eq!(spared.select(Closure::Ufw, &ports(&[80]), true), ports(&[]));
    }

    #[test]
    fn a_new_node_spares_nothing_even_after_a_restart() {
        let mut spared = Spared::default();
        for has_served in [false, true] {
            assert_eq!(spared.select(Closure::Ufw, &ports(&[80]), has_served), ports(&[]));
        }
    }
}
