//! Adds bans to the deny list of published ports, and removes them. Rebuilds only the shards that change.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use crate::errors::failed_precondition;
use crate::network::deny_list::{MAX_BANS, count};
use crate::state::{ClusterState, Records};

/// The expiry time of each network in a shard.
type Entries = BTreeMap<Address, Option<Timestamp>>;

pub fn update(state: &mut ClusterState, at: ApplyContext, c: &UpdateDenyList) -> ApplyResult {
    let mut list = match c.clear {
        true => Records::default(),
        false => state.deny_list.clone(),
    };
    for (id, entries) in edited_shards(&list, at.now, c) {
        let shard = DenyShard::new(id.clone(), entries);
        if shard.bans.sorted.is_empty() {
            list.remove(&id);
        } else if list.get(&id).map(Arc::as_ref) != Some(&shard) {
            list.insert(id, Arc::new(shard));
        }
    }
    let previous = std::mem::replace(&mut state.deny_list, list);
    let total = count(state);
    if total > MAX_BANS {
        state.deny_list = previous;
        return Err(failed_precondition(format!(
            "the deny list would have {total} entries, the limit is {MAX_BANS}"
        )));
    }
    Ok(Applied::default())
}

/// Returns the new entries of each shard that the command or an expiry affects, by shard id.
fn edited_shards(list: &Records<DenyShard>, now: Timestamp, c: &UpdateDenyList) -> BTreeMap<String, Entries> {
    let is_expired = |expiry: Option<Timestamp>| expiry.is_some_and(|expiry| expiry <= now);
    let unexpired = |id: &String| -> Entries {
        let bans = list.get(id).into_iter().flat_map(|shard| &shard.bans.sorted);
        let bans = bans.filter(|ban| !is_expired(ban.expires_at));
        bans.map(|ban| (ban.network, ban.expires_at)).collect()
    };
    let expiring = list.values().filter(|shard| is_expired(shard.next_expiry));
    let mut shards: BTreeMap<String, Entries> = expiring
        .map(|shard| (shard.id.clone(), unexpired(&shard.id)))
        .collect();
    for network in &c.remove {
        let shard = shards.entry(DenyShard::id_of(*network));
        shard.or_insert_with_key(unexpired).remove(network);
    }
    let expires_at = c.duration.map(|duration| now.saturating_add(duration));
    for network in &c.add {
        let shard = shards.entry(DenyShard::id_of(*network));
        let entries = shard.or_insert_with_key(unexpired);
        let expiry = entries.entry(*network).or_insert(expires_at);
        // If the network is already banned, the later expiry wins. If either ban is permanent (`None`), the
        // result is permanent.
        *expiry = expiry.zip(expires_at).map(|(old, new)| old.max(new));
    }
    shards
}
