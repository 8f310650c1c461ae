//! `skep flows --suggest`: derives the labels of network policy from observed connections.

mod comments;
pub mod swarm;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_ebpf_loader::is_public;
use skep_model::api::policy::PolicyEntry;
use skep_model::egress_exclusion::Exclusion;
use skep_model::policy::{AUDIT_LABEL, IPV4_ONLY_RULE, ISOLATE_LABEL, NODE_ADDRESS_LABEL};
use skep_model::policy_rules::{
    Destination, MAX_PORT_RANGES, MAX_RULES_PER_LABEL, NONE, count_entries, parse_egress,
};
use skep_model::{EGRESS_LABEL, Flow, FlowEnd, INGRESS_LABEL, allow_list, gateway};
use skep_network::core::constants::RESOLVER;

use self::comments::Comments;
use self::swarm::Swarm;

/// The start of Linux's default ephemeral port range.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;
/// The first port above the well-known ports.
const FIRST_USER_PORT: u16 = 1024;
/// The port for a peer that was only queried. Any entry lets a name resolve, so this one opens little else.
const QUERY_PORT: &str = "53/udp";
/// The max number of public addresses without a name that a label lists. Beyond it, `internet` is suggested.
const MAX_UNNAMED: usize = 32;
/// A client that a service refuses on this many ports is a port scanner. A service that restarts refuses its
/// clients too, but on fewer ports.
const SCAN_PORTS: usize = 5;

/// The ports of each peer. A port is `None` for a protocol without ports. A peer that was only queried has no
/// ports.
type Peers = BTreeMap<String, BTreeSet<Option<String>>>;

#[derive(Default)]
pub struct Suggestions {
    /// The observed peers, by service name.
    services: BTreeMap<String, Observed>,
    /// The named destinations in the history, by client service and address.
    recorded: BTreeMap<(String, String), FlowEnd>,
    /// The services whose traffic is partly unknown.
    unobserved: BTreeSet<String>,
}

#[derive(Default)]
struct Observed {
    clients: Peers,
    /// The ports on which the service has refused each client, because nothing listened.
    refusals: BTreeMap<String, BTreeSet<u16>>,
    destinations: Peers,
    /// Descriptions of the traffic for which no entry can be suggested.
    uncovered: BTreeSet<String>,
    /// The public addresses among the destinations.
    unnamed: BTreeSet<String>,
    comments: Comments,
}

impl Suggestions {
    /// Learns the names of destinations from the history. A live observation misses earlier DNS queries.
    pub fn learn_names(&mut self, mut history: Vec<Flow>) {
        history.retain(|flow| !flow.to.name.is_empty() && !flow.to.address.is_empty());
        history.sort_by_key(|flow| flow.at);
        for Flow { from, to, .. } in history {
            self.recorded.insert((from.service, to.address.clone()), to);
        }
    }

    /// Suggests nothing for these services, because labels would block the traffic that was not observed.
    pub fn exclude(&mut self, services: Vec<String>) {
        self.unobserved.extend(services);
    }

    pub fn add(&mut self, flow: &Flow) {
        if flow.refused {
            return self.add_refusal(flow);
        }
        if !is_request(flow) {
            return;
        }
        let mut flow = flow.clone();
        let key = (flow.from.service.clone(), flow.to.address.clone());
        if let Some(recorded) = self.recorded.get(&key).filter(|_| flow.to.name.is_empty()) {
            flow.to.name.clone_from(&recorded.name);
            flow.to.other_names.clone_from(&recorded.other_names);
        }
        if flow.dropped.is_empty() {
            self.add_request(&flow);
        }
        if let Some(observed) = self.services.get_mut(&flow.from.service) {
            observed.comments.add(&flow);
        }
    }

    fn add_refusal(&mut self, Flow { from, to, .. }: &Flow) {
        if let Some(client) = from.container()
            && !to.service.is_empty()
        {
            let server = self.services.entry(to.service.clone()).or_default();
            server.refusals.entry(client).or_default().insert(to.port);
        }
    }

    /// Adds a flow if it is a container's query, or leads from a container to a server.
    fn add_request(&mut self, flow: &Flow) {
        let Flow { from, to, .. } = flow;
        for service in [&from.service, &to.service]
            .into_iter()
            .filter(|name| !name.is_empty())
        {
            self.services.entry(service.clone()).or_default();
        }
        let Some(client) = from.container() else {
            return;
        };
        // Only the server's label admits a client on an isolated network, and a plain container has no label.
        if flow.rule.starts_with(ISOLATE_LABEL) && to.service.is_empty() {
            if let Some(observed) = self.services.get_mut(&from.service) {
                let server = to.container().unwrap_or_else(|| to.name.clone());
                observed.uncovered.insert(format!("{server} ({})", flow.rule));
            }
            return;
        }
        let port = match flow.protocol.as_str() {
            "dns" => return self.add_query(flow, client),
            "tcp" => Some(format!("{}/tcp", to.port)),
            "udp" => Some(format!("{}/udp", to.port)),
            // The node answers a ping to a virtual IP itself, whatever the rules are.
            _ if !to.service.is_empty() && to.task.is_empty() => return,
            _ => None,
        };
        let port_rules = [allow_list::LABEL, NODE_ADDRESS_LABEL, IPV4_ONLY_RULE];
        if port_rules.iter().any(|rule| flow.rule.starts_with(rule)) {
            if let Some(observed) = self.services.get_mut(&from.service) {
                observed
                    .uncovered
                    .insert(format!("port {} ({})", to.port, flow.rule));
            }
        } else if let Some(destination) = destination(to) {
            if let Some(observed) = self.services.get_mut(&from.service) {
                if to.address.parse().is_ok_and(is_metadata) {
                    observed
                        .uncovered
                        .insert(format!("{} (cloud metadata)", to.address));
                    return;
                }
                if !to.is_swarm_address && destination.parse().is_ok_and(is_public) {
                    observed.unnamed.insert(destination.clone());
                }
                let other_names = to.other_names.iter().filter(|name| is_plain_name(name));
                for peer in other_names.cloned().chain([destination]) {
                    observed
                        .destinations
                        .entry(peer)
                        .or_default()
                        .insert(port.clone());
                }
            }
        } else if let Some(observed) = self.services.get_mut(&to.service)
            && ![to.service.as_str(), gateway::NAME].contains(&client.as_str())
        {
            observed.clients.entry(client).or_default().insert(port);
        }
    }

    /// Adds a query. The name must keep resolving, even if the client never connects to it.
    fn add_query(&mut self, flow: &Flow, client: String) {
        let name = &flow.to.name;
        if let Some(server) = self.services.get_mut(&flow.to.service) {
            server.clients.entry(client).or_default();
        } else if let Some(observed) = self
            .services
            .get_mut(&flow.from.service)
            .filter(|_| !flow.unresolved)
        {
            if is_plain_name(name) {
                observed.destinations.entry(name.clone()).or_default();
            } else {
                observed.uncovered.insert(format!("queries for {name}"));
            }
        }
    }

    fn is_scanner(&self, client: &str) -> bool {
        let mut refusals = self
            .services
            .values()
            .filter_map(|server| server.refusals.get(client));
        refusals.any(|ports| ports.len() >= SCAN_PORTS)
    }

    /// Formats the labels for a stack file, for all services or only for `service`.
    pub fn format(&self, service: Option<&str>, swarm: &Swarm) -> String {
        let chosen = self
            .services
            .iter()
            .filter(|(name, _)| service.is_none_or(|service| service == *name));
        let blocks = chosen
            .filter(|(name, _)| *name != gateway::NAME && swarm.services.contains(*name))
            .map(|(name, observed)| match self.unobserved.contains(name) {
                true => format!("# no suggestion for {name}: the history of one of its nodes is missing"),
                false => observed.format(name, self.is_scanner(name), swarm),
            });
        let blocks: Vec<String> = blocks.collect();
        match blocks.is_empty() {
            true => "# no connection of a service was seen".to_string(),
            false => blocks.join("\n\n"),
        }
    }
}

impl Observed {
    /// Formats the labels of the service `name`. An enforced label stays as it is, so that a suggestion never
    /// removes protection. The others use audit mode, because the observation may have missed a rare
    /// connection.
    fn format(&self, name: &str, is_scanner: bool, swarm: &Swarm) -> String {
        let enforced = |label: &str| {
            let rule = swarm.rule(name, label).filter(|rule| !rule.audit)?;
            Some(rule.allows.split_whitespace().collect::<String>())
        };
        let (from, egress) = (enforced(INGRESS_LABEL), enforced(EGRESS_LABEL));
        let audit = match (&from, &egress) {
            (None, None) => "true",
            (None, Some(_)) => "from",
            (Some(_), None) => "egress",
            (Some(_), Some(_)) => "false",
        };
        let uncovered = self.uncovered.iter();
        let mut comments =
            Vec::from_iter(uncovered.map(|traffic| format!("no entry is suggested for {traffic}")));
        comments.extend(self.comments.list(name, swarm));
        let from = from.unwrap_or_else(|| self.ingress_value(swarm.rule(name, INGRESS_LABEL), &mut comments));
        let egress = egress.unwrap_or_else(|| self.egress_value(is_scanner, &mut comments));
        let mut heading = format!("# {name}");
        for comment in comments {
            heading += &format!("\n# {}", comment.escape_debug());
        }
        format!(
            "{heading}\ndeploy:\n  labels:\n    {INGRESS_LABEL}: \"{from}\"\n    {EGRESS_LABEL}: \"{egress}\"\n    {AUDIT_LABEL}: \"{audit}\""
        )
    }

    /// Keeps the entries of the `current` label whose peers were not observed. Such an entry may let its peer
    /// resolve the service's name on an isolated network, and allowed queries are not reported.
    fn ingress_value(&self, current: Option<&PolicyEntry>, comments: &mut Vec<String>) -> String {
        let mut clients = self.clients.clone();
        for (client, refused) in &self.refusals {
            if refused.len() >= SCAN_PORTS && clients.remove(client).is_some() {
                let count = refused.len();
                comments.push(format!(
                    "no entry is suggested for {client}, which probed {count} closed ports"
                ));
            }
        }
        let mut peers = Peers::new();
        for entry in current
            .iter()
            .flat_map(|rule| rule.allows.split(','))
            .map(str::trim)
        {
            let (peer, port) = match entry.split_once(':') {
                Some((peer, port)) => (peer, Some(port.to_string())),
                None => (entry, None),
            };
            if peer != NONE && !clients.contains_key(peer) {
                peers.entry(peer.to_string()).or_default().insert(port);
            }
        }
        if !peers.is_empty() {
            let kept = Vec::from_iter(peers.keys().map(String::as_str)).join(", ");
            comments.push(format!("the entries for {kept} are kept from the current label"));
        }
        peers.extend(clients);
        commented_value(INGRESS_LABEL, peers, comments)
    }

    /// A scanner gets no entries, because its probes of outside hosts look like any other connection.
    fn egress_value(&self, is_scanner: bool, comments: &mut Vec<String>) -> String {
        if is_scanner && !self.destinations.is_empty() {
            comments.push("no destination is suggested, because this service has scanned ports".to_string());
            return NONE.to_string();
        }
        let mut peers = self.destinations.clone();
        let count = self.unnamed.len();
        if count > MAX_UNNAMED {
            let unnamed = self.unnamed.iter();
            let ports = unnamed
                .filter_map(|address| peers.remove(address))
                .flatten()
                .collect();
            peers.insert("internet".to_string(), ports);
            comments.push(format!(
                "internet stands for {count} public addresses without a known name"
            ));
        } else if count > 0 {
            let addresses = Vec::from_iter(self.unnamed.iter().map(String::as_str)).join(", ");
            comments.push(format!(
                "no name is known for {addresses}; use a name if the address can change"
            ));
        }
        commented_value(EGRESS_LABEL, peers, comments)
    }
}

/// Whether the packets go from the client to the server. The data plane knows that where rules apply, also in
/// audit mode. Elsewhere, the direction is inferred from the port numbers.
fn is_request(flow: &Flow) -> bool {
    let is_from_client_port = flow.from.port >= FIRST_EPHEMERAL_PORT;
    let is_to_server_port = flow.to.port < FIRST_EPHEMERAL_PORT;
    match (flow.is_reply, flow.protocol.as_str()) {
        (Some(is_reply), _) => !is_reply,
        _ if flow.opens => true,
        (_, "tcp") => is_from_client_port && is_to_server_port,
        (_, "udp") if is_from_client_port || flow.to.container().is_some() => is_to_server_port,
        // A datagram to the outside may be a published port's reply, and NAT gives clients any user port.
        (_, "udp") => flow.to.port < FIRST_USER_PORT,
        (_, protocol) => protocol != "icmp",
    }
}

/// Returns how an egress rule names the destination `end`, or `None` if connections to it need no egress
/// rule. They need none if they go to the node's DNS server, to a container other than the gateway, or to a
/// multicast group.
fn destination(end: &FlowEnd) -> Option<String> {
    if let Some(name) = end.container() {
        return (name == gateway::NAME).then_some(name);
    }
    let address: IpAddr = end.address.parse().ok()?;
    if address.is_multicast() || matches!(address, IpAddr::V4(address) if address.is_broadcast()) {
        return None;
    }
    if end.port == 53 && matches!(address, IpAddr::V4(address) if address.is_link_local()) {
        return None;
    }
    Some(match end.name.as_str() {
        name if is_plain_name(name) => name.to_string(),
        _ => address.to_string(),
    })
}

/// Whether the address belongs to a cloud's metadata service. One request must not open it, because it hands out
/// the node's credentials.
fn is_metadata(address: IpAddr) -> bool {
    let networks = Exclusion::Metadata.networks();
    address != RESOLVER && networks.iter().any(|network| network.contains(&address))
}

/// Whether an egress entry with this text allows exactly this DNS name. Containers choose the names that they
/// query, and must not get a wildcard or a network into a suggestion. No name allows reverse lookups.
fn is_plain_name(name: &str) -> bool {
    let rules = parse_egress(name).unwrap_or_default();
    let is_reverse = name.ends_with(".in-addr.arpa") || name.ends_with(".ip6.arpa");
    let is_special = is_reverse || name.starts_with('*');
    !is_special && matches!(&rules[..], [rule] if rule.peer == Destination::Name(name.to_string()))
}

/// Like [`label_value`], and adds a comment if the traffic exceeds a limit of labels. While there are too many
/// ports, the peer with the most is left out. Opening all ports instead would reward a port scan.
fn commented_value(label: &str, mut peers: Peers, comments: &mut Vec<String>) -> String {
    let mut by_size = Vec::from_iter(
        peers
            .iter()
            .map(|(peer, ports)| (ports.iter().flatten().count(), peer.clone())),
    );
    by_size.sort();
    let mut omitted = Vec::new();
    for (count, peer) in by_size.into_iter().rev() {
        // A pinged peer needs no port ranges, but scanners ping too.
        let needs_ranges = peers.get(&peer).is_some_and(|ports| !ports.contains(&None));
        if count > MAX_PORT_RANGES || (needs_ranges && count_ports(&peers) > MAX_PORT_RANGES) {
            peers.remove(&peer);
            omitted.push(peer);
        }
    }
    if !omitted.is_empty() {
        comments.push(format!(
            "{label} omits {}, because over {MAX_PORT_RANGES} ports were used; unless that was a port scan, add entries with a port range",
            omitted.join(", ")
        ));
    }
    let value = label_value(&peers);
    if count_entries(&value) > MAX_RULES_PER_LABEL {
        comments.push(format!("shorten {label} to {MAX_RULES_PER_LABEL} entries"));
    }
    value
}

/// The number of different ports that the entries for these peers need.
fn count_ports(peers: &Peers) -> usize {
    let mut ports: BTreeSet<&str> = BTreeSet::new();
    for own in peers.values().filter(|own| !own.contains(&None)) {
        ports.extend(own.iter().flatten().map(String::as_str));
        ports.extend(own.is_empty().then_some(QUERY_PORT));
    }
    ports.len()
}

fn label_value(peers: &Peers) -> String {
    let mut peers = peers.clone();
    for ports in peers.values_mut().filter(|ports| ports.is_empty()) {
        ports.insert(Some(QUERY_PORT.to_string()));
    }
    let mut entries = Vec::new();
    for (peer, peer_ports) in &peers {
        if peer_ports.contains(&None) {
            entries.push(peer.clone());
            continue;
        }
        let peer = if peer.contains(':') {
            &format!("[{peer}]")
        } else {
            peer
        };
        entries.extend(peer_ports.iter().flatten().map(|port| format!("{peer}:{port}")));
    }
    if entries.is_empty() {
        NONE.to_string()
    } else {
        entries.join(",")
    }
}

#[cfg(test)]
mod tests;
