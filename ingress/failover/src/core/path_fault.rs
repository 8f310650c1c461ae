//! Detects three network faults between two nodes from their probe packets. Packets may pass in one direction
//! only, NAT may change their source address, or two hosts may claim to be the same node. `detector.rs` sets
//! how long a node must be silent before a fault is reported.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// How long an observed source address is remembered.
const SOURCE_TTL: Duration = Duration::from_secs(5);

/// The direction in which packets are lost, as seen from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// No packets arrive from the peer. The state of the other direction is unknown.
    Inbound,
    /// The peer's packets arrive, but do not acknowledge this node's packets.
    Outbound,
}

/// The faults on the path between a peer and this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathFault {
    pub silence: Option<Silence>,
    /// The source address of the peer's packets, if it differs from the advertised address.
    pub source: Option<IpAddr>,
    /// Whether packets also come from the advertised address. If so, two hosts have the same node identity.
    pub is_duplicate: bool,
}

/// Tracks the peers that have sent from an unexpected address.
#[derive(Debug, Default)]
pub struct Sources(BTreeMap<u32, Source>);

#[derive(Debug)]
struct Source {
    address: IpAddr,
    at: Duration,
    /// When a packet last came from the advertised address.
    advertised_at: Option<Duration>,
}

impl Sources {
    /// Records the source address of an authenticated packet.
    pub fn record(&mut self, sender: u32, address: IpAddr, advertised: Option<IpAddr>, now: Duration) {
        let existing = self.0.get_mut(&sender);
        match (advertised.filter(|advertised| *advertised != address), existing) {
            (None, None) => {}
            // The peer has moved to this address, and now advertises it.
            (None, Some(existing)) if existing.address == address => {
                self.0.remove(&sender);
            }
            (None, Some(existing)) => existing.advertised_at = Some(now),
            (Some(_), Some(existing)) => (existing.address, existing.at) = (address, now),
            (Some(_), None) => {
                let source = Source {
                    address,
                    at: now,
                    advertised_at: None,
                };
                self.0.insert(sender, source);
            }
        }
    }

    /// Returns the current faults, by node index.
    pub fn path_faults(
        &mut self,
        silences: BTreeMap<u32, Silence>,
        now: Duration,
    ) -> BTreeMap<u32, PathFault> {
        let is_recent = |at: Duration| now.saturating_sub(at) <= SOURCE_TTL;
        self.0.retain(|_, source| is_recent(source.at));
        let mut faults: BTreeMap<u32, PathFault> = BTreeMap::new();
        for (node, silence) in silences {
            faults.entry(node).or_default().silence = Some(silence);
        }
        for (node, source) in &self.0 {
            let path_fault = faults.entry(*node).or_default();
            path_fault.source = Some(source.address);
            path_fault.is_duplicate = source.advertised_at.is_some_and(is_recent);
        }
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_that_advertises_its_new_address_has_no_fault() {
        let [old, new] = [1, 9].map(|last| IpAddr::from([192, 0, 2, last]));
        let now = Duration::from_secs(1);
        let mut sources = Sources::default();
        sources.record(2, new, Some(old), now);
        sources.record(2, new, Some(new), now);
        assert!(sources.path_faults(BTreeMap::new(), now).is_empty());
    }

    #[test]
    fn reports_changed_source_while_it_persists() {
        let [advertised, translated] = [1, 9].map(|last| IpAddr::from([192, 0, 2, last]));
        let seconds = Duration::from_secs;
        let mut sources = Sources::default();
        sources.record(2, advertised, Some(advertised), seconds(1));
        // A node that this node does not know.
        sources.record(3, translated, None, seconds(1));
        assert!(sources.path_faults(BTreeMap::new(), seconds(1)).is_empty());
        sources.record(2, translated, Some(advertised), seconds(2));
        let faults = sources.path_faults(BTreeMap::from([(4, Silence::Inbound)]), seconds(2));
        assert_eq!(
            (faults[&2].source, faults[&2].is_duplicate),
            (Some(translated), false)
        );
        assert_eq!(faults[&4].silence, Some(Silence::Inbound));
        sources.record(2, advertised, Some(advertised), seconds(3));
        assert!(sources.path_faults(BTreeMap::new(), seconds(3))[&2].is_duplicate);
        assert!(sources.path_faults(BTreeMap::new(), seconds(8)).is_empty());
    }
}
