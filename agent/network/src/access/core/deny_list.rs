//! Decides which clients are exempt from the deny list, and writes the list as an nftables table. The table
//! stops the packets that reach the node's stack without a check by eBPF (see `allow_lists.rs`).
//!
//! The bans have their own table, because the table `skep` is replaced as a whole whenever a port changes.
//! The table has one hash set for each prefix length. A single interval set would be shorter, but `nft` reads
//! all elements of an interval set on every change.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use skep_ebpf_loader::{PublishedFlags, Tables};
use skep_model::{Assignments, DenyList, DenyListChanges};

use crate::access::core::allow_lists::{base_chain, scoped_ports};
use crate::core::interface_names::InterfaceNames;
use crate::core::nft_syntax::{accept_rules, delete_table, family, nft_set};
use crate::core::ports::{protocol_name, ranges};
use crate::peers::core::confirmed_addresses::confirmed;

/// The two names that the deny list's nftables table uses in turn. Each includes the table's family (`inet`).
/// A new table is filled under the unused name, so that the old table stays in force meanwhile.
pub const TABLES: [&str; 2] = ["inet skep_deny_a", "inet skep_deny_b"];
/// The max number of elements in one transaction. The kernel does not yield the CPU during a transaction.
/// With 100,000 elements, that can last so long that other nodes consider this node dead.
const MAX_TRANSACTION_ELEMENTS: usize = 2000;

/// The bans, and the clients to which they do not apply. Cloning and comparing are cheap, because copies of
/// the list share their unchanged shards.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DenyRules {
    pub list: DenyList,
    /// The nodes and trusted proxies. Empty while `list` is empty.
    pub exempt: BTreeSet<IpNet>,
}

impl DenyRules {
    pub fn new(assignments: &Assignments) -> DenyRules {
        if assignments.deny_list.is_empty() {
            return DenyRules::default();
        }
        let nodes = confirmed(assignments).into_iter();
        let proxies = assignments.trusted_proxies.values();
        let proxies = proxies.map(|proxy| proxy.network.net());
        DenyRules {
            list: assignments.deny_list.clone(),
            exempt: nodes.map(IpNet::from).chain(proxies).collect(),
        }
    }
}

/// Makes the data plane check the clients of all published ports against the deny list.
pub fn mark_ports(tables: &mut Tables) {
    for entry in tables.published.iter_mut().chain(&mut tables.published_v6) {
        entry.flags |= PublishedFlags::DENY_LIST;
    }
}

/// The desired contents of the table. Without bans, the table does not exist.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DenyTable {
    list: DenyList,
    /// The chains that send each packet for a published port to the chain `skep_bans`, unless its client is
    /// exempt.
    chains: String,
}

impl DenyTable {
    pub fn new(rules: &DenyRules, tables: &Tables) -> DenyTable {
        if rules.list.is_empty() {
            return DenyTable::default();
        }
        let mut ports: BTreeMap<_, Vec<u16>> = BTreeMap::new();
        for (scope, entry) in scoped_ports(tables) {
            let numbers = ports.entry((scope, entry.protocol)).or_default();
            numbers.push(entry.published_port);
        }
        let port_rules = ports.into_iter().map(|((scope, protocol), numbers)| {
            let destination = scope.destination();
            let protocol = protocol_name(protocol);
            let numbers = nft_set(ranges(numbers));
            let rule = format!("\t\t{destination} {protocol} dport {numbers} goto skep_clients\n");
            (scope, rule)
        });
        let base = base_chain(tables, &Vec::from_iter(port_rules), &InterfaceNames::default());
        // Older versions of nft refuse networks that overlap.
        let exempt = IpNet::aggregate(&rules.exempt.iter().copied().collect());
        let exempt_rules = accept_rules("", "saddr", &exempt);
        DenyTable {
            list: rules.list.clone(),
            chains: format!("\tchain skep_clients {{\n{exempt_rules}\t\tgoto skep_bans\n\t}}\n{base}"),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The text of the chains that decide which packets are checked against the bans.
    pub fn chains(&self) -> &str {
        &self.chains
    }
}

/// The contents of the firewall table in the kernel.
#[derive(Debug)]
pub struct InstalledTable {
    /// One of [`TABLES`].
    pub name: &'static str,
    contents: DenyTable,
    /// The names of the sets. A set stays when its last element is removed.
    sets: BTreeSet<String>,
}

impl InstalledTable {
    /// Returns a new table, and the scripts that create it. The last script activates the table, and removes
    /// the table with the other name.
    pub fn create(name: &'static str, desired: &DenyTable) -> (InstalledTable, Vec<String>) {
        let mut table = InstalledTable {
            name,
            contents: DenyTable::default(),
            sets: BTreeSet::new(),
        };
        let mut scripts = vec![format!(
            "{}add table {name}\nadd chain {name} skep_bans\n",
            delete_table(name)
        )];
        scripts.extend(table.update_elements(desired));
        let others = TABLES.into_iter().filter(|other| *other != name);
        let removal: String = others.map(delete_table).collect();
        scripts.push(format!("table {name} {{\n{}}}\n{removal}", desired.chains));
        table.contents = desired.clone();
        (table, scripts)
    }

    /// Returns the scripts that change the table to `desired`. Updates `self` as if the scripts had
    /// succeeded.
    pub fn update(&mut self, desired: &DenyTable) -> Vec<String> {
        let name = self.name;
        let mut scripts = Vec::new();
        if self.contents.chains != desired.chains {
            scripts.push(format!(
                "flush chain {name} skep_access\nflush chain {name} skep_access_redirected\nflush chain {name} skep_clients\ntable {name} {{\n{}}}\n",
                desired.chains
            ));
        }
        scripts.extend(self.update_elements(desired));
        self.contents = desired.clone();
        scripts
    }

    fn update_elements(&mut self, desired: &DenyTable) -> Vec<String> {
        let name = self.name;
        let changes = DenyListChanges::between(&self.contents.list, &desired.list);
        let mut scripts = Vec::new();
        for (verb, mut networks) in [("add", changes.added), ("delete", changes.removed)] {
            let set_key = |network: &IpNet| (family(*network), network.prefix_len());
            networks.sort_by_key(set_key);
            let sets = networks.chunk_by(|first, second| set_key(first) == set_key(second));
            for chunk in sets.flat_map(|set| set.chunks(MAX_TRANSACTION_ELEMENTS)) {
                let (family, length) = set_key(&chunk[0]);
                let set = format!("skep_{family}_{length}");
                let declaration = match self.sets.insert(set.clone()) {
                    true => set_declaration(name, &set, chunk[0]),
                    false => String::new(),
                };
                let elements = nft_set(chunk.iter().map(IpNet::addr));
                scripts.push(format!("{declaration}{verb} element {name} {set} {elements}\n"));
            }
        }
        scripts
    }
}

/// Returns the script that removes the table under both names.
pub fn removal_script() -> String {
    TABLES.map(delete_table).concat()
}

/// Declares the set for networks of the same family and length as `sample`, and the rule that uses it.
fn set_declaration(table: &str, set: &str, sample: IpNet) -> String {
    let family = family(sample);
    let kind = if sample.addr().is_ipv4() {
        "ipv4_addr"
    } else {
        "ipv6_addr"
    };
    let mask = sample.netmask();
    format!(
        "add set {table} {set} {{ type {kind}; }}
add rule {table} skep_bans {family} saddr and {mask} @{set} counter drop
"
    )
}

/// Returns rules that ban `networks` permanently, for samples and tests.
pub fn sample_rules(networks: &[&str]) -> DenyRules {
    let bans = networks
        .iter()
        .filter_map(|text| Some((text.parse().ok()?, None)));
    let shard = skep_model::DenyShard::new(String::new(), bans.collect());
    DenyRules::new(&Assignments::single(shard))
}

#[cfg(test)]
mod tests {
    use skep_model::{PeerAssignment, TrustedProxyAssignment};

    use super::*;

    #[test]
    fn update_contains_only_changed_networks() {
        let table = |networks| DenyTable::new(&sample_rules(networks), &Tables::default());
        let first = table(&["192.0.2.1", "192.0.2.2", "2001:db8::/32"]);
        let (mut installed, scripts) = InstalledTable::create(TABLES[0], &first);
        assert!(scripts[2].contains("ip6 saddr and ffff:ffff:: @skep_ip6_32 counter drop"));
        assert!(scripts[3].ends_with("delete table inet skep_deny_b\n"));
        assert!(installed.update(&first).is_empty());
        assert_eq!(
            installed.update(&table(&["192.0.2.1", "192.0.2.2", "192.0.2.3"])),
            [
                "add element inet skep_deny_a skep_ip_32 { 192.0.2.3 }\n",
                "delete element inet skep_deny_a skep_ip6_32 { 2001:db8:: }\n"
            ]
        );
    }

    #[test]
    fn confirmed_addresses_of_nodes_and_proxies_are_exempt() {
        let mut assignments = Assignments::single(PeerAssignment {
            underlay: "10.0.0.1".to_string(),
            local_address: "10.0.0.2".parse().ok(),
            other_addresses: vec!["10.0.0.3".parse().unwrap()],
            client_addresses: vec!["fd00::4".parse().unwrap()],
            ..PeerAssignment::default()
        });
        assignments.put(TrustedProxyAssignment {
            network: "10.1.0.0/16".parse().unwrap(),
        });
        assert_eq!(DenyRules::new(&assignments), DenyRules::default());
        assignments.deny_list = sample_rules(&["10.0.0.0/8"]).list;
        assert_eq!(
            format!("{:?}", DenyRules::new(&assignments).exempt),
            "{10.0.0.1/32, 10.1.0.0/16, fd00::4/128}"
        );
    }
}
