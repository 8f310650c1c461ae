//! Permits and accepts packets without VXLAN, and reports which nodes have traffic. See
//! `ebpf/programs/src/bin/datapath/direct_path.rs`. All times are those of [`Datapath::now`].

use std::net::Ipv4Addr;
use std::time::Duration;

use skep_ebpf_common::{DirectPathValue, DirectSenderValue, DirectTraffic, Setting, mac_key, maps};

use super::{Datapath, DatapathError};
use crate::core::map_contents::network_order;
use crate::io::typed_map::{ArrayMap, HashTable};

/// How frames reach another node of the same segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DirectLink {
    pub ifindex: u32,
    pub own_mac: [u8; 6],
    pub peer_mac: [u8; 6],
    /// The size of the largest IP packet, in bytes.
    pub mtu: u32,
}

/// Separate handles to the maps of direct paths. Their entries expire by themselves.
pub struct DirectPaths {
    settings: ArrayMap<u32>,
    paths: HashTable<u32, DirectPathValue>,
    senders: HashTable<u64, DirectSenderValue>,
}

impl Datapath {
    /// Opens handles to the maps of direct paths. They work even during a sync.
    ///
    /// # Errors
    /// When the pinned maps cannot be opened.
    pub fn direct_paths(&self) -> Result<DirectPaths, DatapathError> {
        Ok(DirectPaths {
            settings: ArrayMap::open_pinned_array(&self.pins, maps::SETTINGS)?,
            paths: HashTable::open_pinned(&self.pins, maps::DIRECT_PATHS)?,
            senders: HashTable::open_pinned(&self.pins, maps::DIRECT_SENDERS)?,
        })
    }
}

impl DirectPaths {
    /// Whether a sync has turned direct paths on.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn is_on(&self) -> Result<bool, DatapathError> {
        Ok(self.settings.get(Setting::DirectPaths as u32)? != 0)
    }

    /// Whether the fast path is on, which direct paths need.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn has_fast_path(&self) -> Result<bool, DatapathError> {
        Ok(self.settings.get(Setting::OwnUnderlay as u32)? != 0)
    }

    /// Returns the traffic that could have gone direct since the last call, with the address of its node.
    /// Removes the entries that have neither traffic nor a permission.
    ///
    /// # Errors
    /// When the map cannot be read or written.
    pub fn take_traffic(&mut self, now: Duration) -> Result<Vec<(Ipv4Addr, DirectTraffic)>, DatapathError> {
        let mut found = Vec::new();
        for (peer, path) in self.paths.entries()? {
            let kinds = DirectTraffic::ALL.into_iter();
            let used = kinds.filter(|traffic| path.used & traffic.bit() != 0);
            found.extend(used.map(|traffic| (Ipv4Addr::from(peer), traffic)));
            if path.used != 0 {
                self.paths.insert(peer, DirectPathValue { used: 0, ..path })?;
            } else if path.until_ns.iter().all(|until_ns| *until_ns <= nanoseconds(now)) {
                self.paths.remove(&peer)?;
            }
        }
        Ok(found)
    }

    /// Lets one kind of traffic go to the node at `peer` without VXLAN.
    ///
    /// # Errors
    /// When the map cannot be read or written.
    pub fn permit(
        &mut self,
        peer: Ipv4Addr,
        link: &DirectLink,
        traffic: DirectTraffic,
        until: Duration,
    ) -> Result<(), DatapathError> {
        let key = u32::from(peer);
        let mut path = self.paths.get(&key)?.unwrap_or_default();
        path.until_ns[traffic as usize] = nanoseconds(until);
        path.ifindex = link.ifindex;
        path.mtu = link.mtu;
        path.macs[..6].copy_from_slice(&link.peer_mac);
        path.macs[6..].copy_from_slice(&link.own_mac);
        Ok(self.paths.insert(key, path)?)
    }

    /// Accepts the frames from `mac` as packets of the node with the index `node` and the address `peer`.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn accept(
        &mut self,
        mac: [u8; 6],
        node: u32,
        peer: Ipv4Addr,
        until: Duration,
    ) -> Result<(), DatapathError> {
        let sender = DirectSenderValue {
            until_ns: nanoseconds(until),
            node,
            underlay_be: network_order(peer),
        };
        Ok(self.senders.insert(mac_key(mac), sender)?)
    }

    /// Removes the expired entries of [`Self::accept`].
    ///
    /// # Errors
    /// When the map cannot be read or written.
    pub fn remove_expired_senders(&mut self, now: Duration) -> Result<(), DatapathError> {
        for (mac, sender) in self.senders.entries()? {
            if sender.until_ns <= nanoseconds(now) {
                self.senders.remove(&mac)?;
            }
        }
        Ok(())
    }
}

fn nanoseconds(time: Duration) -> u64 {
    time.as_nanos() as u64
}
