//! Stores the networks of egress rules in the prefix map `EGRESS_NETWORKS`.

use aya::Ebpf;
use skep_ebpf_common::{EgressKey, Ports, maps};

use crate::core::diff::diff;
use crate::core::policy::EgressNetworks;
use crate::io::typed_map::{MapsError, PrefixMap, TypedMap};

/// The map, with a cached copy of its contents.
pub struct EgressTable {
    map: PrefixMap<EgressKey, Ports>,
    pub actual: EgressNetworks,
}

impl EgressTable {
    pub fn open(object: &mut Ebpf) -> Result<Self, MapsError> {
        let map: PrefixMap<EgressKey, Ports> = TypedMap::open(object, maps::EGRESS_NETWORKS)?;
        let actual = map.entries()?;
        Ok(Self { map, actual })
    }

    /// Writes the entries that are missing or different. Longer prefixes come first, so that a network is
    /// never open without its exclusions.
    pub fn add(&mut self, desired: &EgressNetworks) -> Result<(), MapsError> {
        let (written, _) = diff(&self.actual, desired);
        for (prefix, ports) in written.into_iter().rev() {
            self.map.insert(prefix, ports)?;
            self.actual.insert(prefix, ports);
        }
        Ok(())
    }

    /// Removes the entries that are not in `desired`. Shorter prefixes come first, for the same reason.
    pub fn prune(&mut self, desired: &EgressNetworks) -> Result<(), MapsError> {
        let (_, removed) = diff(&self.actual, desired);
        for prefix in removed {
            self.map.remove(prefix)?;
            self.actual.remove(&prefix);
        }
        Ok(())
    }
}
