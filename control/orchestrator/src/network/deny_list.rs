//! Reads the deny list of published ports (`skep ingress deny`), and parses its entries. `apply/deny_list.rs`
//! changes the list. Nodes enforce it in `agent/network/src/access/io/deny_list.rs`.

use ipnet::IpNet;
use skep_model::container_routers::overlaps;
use skep_model::ip_networks;
use skep_model::*;

use super::client_affinity::TRUSTED_IPS_LABEL;
use crate::gateway;
use crate::state::{ClusterState, node_name};

/// The max number of bans. The eBPF map `DENIED` must hold twice as many, because nodes write new bans before
/// they remove old ones.
pub const MAX_BANS: usize = 200_000;

/// Parses an address or a network.
///
/// # Errors
/// The text is neither, or the network has host bits. The message quotes the text.
pub fn parse(text: &str) -> Result<IpNet, InvalidValue> {
    if text.parse::<Address>().is_err() {
        return Err(invalid!(
            "'{text}' is neither an address nor a network such as 203.0.113.0/24"
        ));
    }
    ip_networks::parse_network(text)
}

/// The number of bans.
pub fn count(state: &ClusterState) -> usize {
    let shards = state.deny_list.values();
    shards.map(|shard| shard.bans.sorted.len()).sum()
}

/// All bans, in unspecified order.
pub fn bans(state: &ClusterState) -> impl Iterator<Item = &Ban> {
    state.deny_list.values().flat_map(|shard| &shard.bans.sorted)
}

/// The bans that cover `network`, from the narrowest to the widest.
pub fn covering(state: &ClusterState, network: IpNet) -> impl Iterator<Item = &Ban> {
    let networks = std::iter::successors(Some(network), IpNet::supernet).map(Address::from);
    networks.filter_map(|network| state.deny_list.get(&DenyShard::id_of(network))?.find(network))
}

/// The time at which the next ban expires.
pub fn next_expiry(state: &ClusterState) -> Option<Timestamp> {
    let shards = state.deny_list.values();
    shards.filter_map(|shard| shard.next_expiry).min()
}

/// The networks of the proxies in front of the gateway.
pub fn trusted_proxies(state: &ClusterState) -> impl Iterator<Item = IpNet> {
    let labels = gateway::gateway(state).into_iter();
    let labels = labels.flat_map(|service| &service.spec.labels);
    let lists = labels.filter(|(key, _)| key.eq_ignore_ascii_case(TRUSTED_IPS_LABEL));
    let texts = lists.flat_map(|(_, list)| list.split(','));
    texts.filter_map(|text| Some(text.trim().parse::<Address>().ok()?.net().trunc()))
}

/// Returns a warning for each node and trusted proxy that overlaps one of the bans in `added`, because bans
/// do not apply to these clients. `state` must already contain the bans.
pub fn exemption_warnings(state: &ClusterState, added: &[IpNet]) -> Vec<String> {
    let mut warnings = Vec::new();
    let is_added = |ban: &Ban| added.contains(&ban.network.net());
    for node in state.nodes.values() {
        // A worker's advertised address is exempt only if it is also the data path address.
        let is_exempt = node.raft_id != 0 || node.data_path_address.is_empty();
        let advertised = parse_ip(&node.address).filter(|_| is_exempt);
        let mut addresses = advertised.into_iter().chain(parse_ip(&node.data_path_address));
        if let Some(address) = addresses.find(|address| covering(state, (*address).into()).any(is_added)) {
            warnings.push(format!("{address} stays allowed: it is node {}", node_name(node)));
        }
    }
    for proxy in trusted_proxies(state) {
        if added.iter().any(|ban| overlaps(*ban, proxy)) {
            warnings.push(format!("{proxy} stays allowed: it is in {TRUSTED_IPS_LABEL}"));
        }
    }
    warnings
}
