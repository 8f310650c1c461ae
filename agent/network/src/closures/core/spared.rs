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
    ProxiedIpv6,
}

impl Closure {
    /// The key in the stored file. It must never change.
    fn name(self) -> &'static str {
        match self {
            Closure::Ufw => "ufw",
            Closure::ProxiedIpv6 => "proxied-ipv6",
        }
    }

    /// Completes "port 80/tcp is still open, although".
    fn effect(self) -> &'static str {
        match self {
            Closure::Ufw => "a rule of ufw refuses some or all of its clients",
            Closure::ProxiedIpv6 => {
                "its container may see IPv6 clients with a private address. Once you confirm, they are refused if it has no IPv6 address, and otherwise keep their own and bypass INPUT"
            }
        }
    }

    /// Says that the `spared` ports wait for a confirmation.
    pub fn problem(self, spared: &BTreeSet<Port>) -> Option<Problem> {
        let text = format!(
            "port {} is still open, although {}",
            describe(spared)?,
            self.effect()
        );
        let advice = Advice::new(
            "to refuse those clients from now on, run this on that node",
            "skep ingress confirm",
        );
        Some(Problem::warning(FindingId::Unconfirmed, text, advice))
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

    /// Ends all exceptions, and returns their ports.
    pub fn confirm(&mut self) -> BTreeSet<String> {
        self.0.values_mut().flat_map(std::mem::take).collect()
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
        assert_eq!(Vec::from_iter(spared.confirm()), ["80/tcp"]);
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
