//! Detects three network faults between two nodes from their probe packets. Packets may pass in one direction only, NAT may change
//! their source address, or two hosts may claim to be the same node. `judge.rs` sets how long a node must be silent before a fault is
//! reported.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// For so long counts where a packet came from.
const RECENT: Duration = Duration::from_secs(5);

/// In which direction packets do not pass, as far as this node can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// Nothing comes from the node. Whether it hears this one is not known.
    Unheard,
    /// It does not hear this node, which hears it.
    Unanswered,
}

/// What is wrong with the way between a node and this one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trouble {
    pub silence: Option<Silence>,
    /// Its packets come from this address, which is not the one that it told the swarm.
    pub source: Option<IpAddr>,
    /// They come from its own address, too: two hosts take themselves for this node.
    pub is_double: bool,
}

/// Where the packets of nodes come from. Only nodes that have sent from a wrong address are in it.
#[derive(Debug, Default)]
pub struct Sources(BTreeMap<u32, Source>);

#[derive(Debug)]
struct Source {
    address: IpAddr,
    at: Duration,
    /// When one came from the right address.
    home_at: Option<Duration>,
}

impl Sources {
    /// A packet with the swarm's signature came. `home`: the address that the swarm knows of its sender.
    pub fn note(&mut self, sender: u32, address: IpAddr, home: Option<IpAddr>, now: Duration) {
        let known = self.0.get_mut(&sender);
        match (home.filter(|home| *home != address), known) {
            (None, None) => {}
            (None, Some(known)) => known.home_at = Some(now),
            (Some(_), Some(known)) => (known.address, known.at) = (address, now),
            (Some(_), None) => {
                let source = Source {
                    address,
                    at: now,
                    home_at: None,
                };
                self.0.insert(sender, source);
            }
        }
    }

    /// All that is wrong now.
    pub fn troubles(&mut self, silences: BTreeMap<u32, Silence>, now: Duration) -> BTreeMap<u32, Trouble> {
        let is_recent = |at: Duration| now.saturating_sub(at) <= RECENT;
        self.0.retain(|_, source| is_recent(source.at));
        let silences = silences.into_iter().map(|(node, silence)| {
            let trouble = Trouble {
                silence: Some(silence),
                ..Trouble::default()
            };
            (node, trouble)
        });
        let mut troubles: BTreeMap<u32, Trouble> = silences.collect();
        for (node, source) in &self.0 {
            let trouble = troubles.entry(*node).or_default();
            trouble.source = Some(source.address);
            trouble.is_double = source.home_at.is_some_and(is_recent);
        }
        troubles
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_source_is_told_while_it_lasts() {
        let [home, away] = [1, 9].map(|last| IpAddr::from([192, 0, 2, last]));
        let seconds = Duration::from_secs;
        let mut sources = Sources::default();
        sources.note(2, home, Some(home), seconds(1));
        // A node that this one has not been told of.
        sources.note(3, away, None, seconds(1));
        assert!(sources.troubles(BTreeMap::new(), seconds(1)).is_empty());
        sources.note(2, away, Some(home), seconds(2));
        let told = sources.troubles(BTreeMap::from([(4, Silence::Unheard)]), seconds(2));
        assert_eq!((told[&2].source, told[&2].is_double), (Some(away), false));
        assert_eq!(told[&4].silence, Some(Silence::Unheard));
        sources.note(2, home, Some(home), seconds(3));
        assert!(sources.troubles(BTreeMap::new(), seconds(3))[&2].is_double);
        assert!(sources.troubles(BTreeMap::new(), seconds(8)).is_empty());
    }
}
