//! The swarm's DNS zones, which give outside clients the names and ports of services. All nodes serve these
//! zones. `agent/network/src/dns/core/zones.rs` fills them, and `zone_catalog.rs` answers from them. Names
//! for containers are in `table.rs`.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The host name of the name servers, relative to each zone.
pub const SERVER: &str = "skep-dns";

/// The swarm's zones, by name. Names are in lower case and have no trailing dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zones(pub(crate) BTreeMap<String, Names>);

/// The names of a zone, relative to the zone, such as `web`. The empty string is the zone's apex.
pub type Names = BTreeMap<String, Entry>;

/// The records of a name. A name without records still exists, because names below it may have records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub addresses: Vec<IpAddr>,
    pub ports: Vec<Port>,
}

/// A published port, served as an SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// The target host, relative to the same zone.
    pub host: String,
    pub number: u16,
}

impl Zones {
    /// Adds a zone that has no names yet.
    pub fn add_zone(&mut self, zone: &str) {
        self.0
            .entry(zone.to_string())
            .or_default()
            .entry(String::new())
            .or_default();
    }

    /// Adds records to a name. Does nothing if the zone does not exist.
    pub fn add(&mut self, zone: &str, name: &str, entry: Entry) {
        let Some(names) = self.0.get_mut(zone) else { return };
        let name = name.to_ascii_lowercase();
        // Create an empty entry for each parent of the name (the *empty non-terminals*). A parent must not
        // get NXDOMAIN, which would mean that no name exists below it (RFC 8020).
        for (dot, _) in name.match_indices('.') {
            names.entry(name[dot + 1..].to_string()).or_default();
        }
        let existing = names.entry(name).or_default();
        existing.addresses.extend(entry.addresses);
        existing.addresses.sort_unstable();
        existing.addresses.dedup();
        existing.ports.extend(entry.ports);
        existing.ports.sort_unstable();
        existing.ports.dedup();
    }

    /// Looks up the records of a name. `name` must be in lower case, and relative to the zone.
    pub fn get(&self, zone: &str, name: &str) -> Option<&Entry> {
        self.0.get(zone)?.get(name)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
