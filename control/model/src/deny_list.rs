//! The deny list: the clients that may not connect to any published port (`skep ingress deny`).
//!
//! The list is split into shards by a hash of the network. Managers store and send whole shards, and copies
//! of the list share their unchanged shards. Adding a ban therefore rewrites one shard, not the whole list.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use prost::Message;

use crate::address::Address;
use crate::copy_on_write::Shared;
use crate::time::{Nanos, Timestamp};

/// The base-2 logarithm of the number of shards. With 100,000 bans, each shard is about 3 KB.
const SHARDS_LOG2: u32 = 10;

/// A node's copy of the deny list: the shards, keyed by id. No shard is empty.
pub type DenyList = BTreeMap<String, DenyShard>;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Ban {
    #[prost(message, required, tag = "1")]
    pub network: Address,
    /// The time at which the leader removes the ban. `None` if the ban is permanent.
    #[prost(int64, optional, tag = "2")]
    pub expires_at: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Bans {
    /// The bans, sorted by network. Each network occurs once.
    #[prost(message, repeated, tag = "1")]
    pub sorted: Vec<Ban>,
}

/// The bans whose networks have the same [`DenyShard::id_of`].
#[derive(Clone, PartialEq, Message)]
pub struct DenyShard {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub bans: Shared<Bans>,
    /// The earliest `expires_at` in `bans`.
    #[prost(int64, optional, tag = "3")]
    pub next_expiry: Option<Timestamp>,
}

impl DenyShard {
    /// Builds a shard from the expiry time of each network.
    pub fn new(id: String, bans: BTreeMap<Address, Option<Timestamp>>) -> DenyShard {
        let next_expiry = bans.values().flatten().min().copied();
        let bans = bans.into_iter();
        let sorted = bans.map(|(network, expires_at)| Ban { network, expires_at });
        DenyShard {
            id,
            bans: Shared::from(Bans {
                sorted: sorted.collect(),
            }),
            next_expiry,
        }
    }

    /// Returns the id of the shard for `network`. Shard ids are stored, so the hash function must never
    /// change. It is 64-bit FNV-1a, followed by a multiplication that mixes the last byte into the top bits.
    pub fn id_of(network: Address) -> String {
        let address = match network.ip() {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = address.octets().into_iter().fold(0xcbf2_9ce4_8422_2325, step);
        (hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - SHARDS_LOG2)).to_string()
    }

    pub fn find(&self, network: Address) -> Option<&Ban> {
        let bans = &self.bans.sorted;
        bans.get(bans.binary_search_by_key(&network, |ban| ban.network).ok()?)
    }

    pub fn networks(&self) -> impl Iterator<Item = IpNet> {
        self.bans.sorted.iter().map(|ban| ban.network.net())
    }
}

/// The networks in which two versions of the deny list differ.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DenyListChanges {
    pub added: Vec<IpNet>,
    pub removed: Vec<IpNet>,
}

impl DenyListChanges {
    /// Compares two lists. Skips the shards that both lists share.
    pub fn between(old: &DenyList, new: &DenyList) -> DenyListChanges {
        let mut changes = DenyListChanges::default();
        let removed_ids = old.keys().filter(|id| !new.contains_key(*id));
        for id in new.keys().chain(removed_ids) {
            let shards = [old.get(id), new.get(id)];
            if shards[0] != shards[1] {
                let [before, after] =
                    shards.map(|shard| BTreeSet::from_iter(shard.into_iter().flat_map(DenyShard::networks)));
                changes.added.extend(after.difference(&before));
                changes.removed.extend(before.difference(&after));
            }
        }
        changes
    }
}

/// A proxy in front of the gateway (`skep.gateway.trusted-ips`), which bans must not affect.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TrustedProxyAssignment {
    #[prost(message, required, tag = "1")]
    pub network: Address,
}

/// Changes the deny list. Every such command also removes the expired bans, so an empty command can be used
/// to expire them.
#[derive(Clone, PartialEq, Message)]
pub struct UpdateDenyList {
    /// The networks to ban. An existing ban may be extended, but is never shortened.
    #[prost(message, repeated, tag = "1")]
    pub add: Vec<Address>,
    /// How long the bans in `add` last. `None` makes them permanent.
    #[prost(int64, optional, tag = "2")]
    pub duration: Option<Nanos>,
    /// The bans to remove. Networks that are not in the list are ignored.
    #[prost(message, repeated, tag = "3")]
    pub remove: Vec<Address>,
    /// Whether to remove all existing bans.
    #[prost(bool, tag = "4")]
    pub clear: bool,
}
