//! The rules of the node's network. The files in `core/` decide which tasks get connections
//! (`datapath_tables.rs`), and define the firewall (`firewall.rs`), the MTU (`links.rs`), the addresses of
//! containers (`driver_records.rs`) and the WireGuard keys (`tunnel.rs`).
//!
//! All functions are pure: they use no clock, socket or file.
//!
//! In reading order:
//! - [`driver_records`]: the driver's saved state, and the checks of Docker's requests.
//! - [`published_ports`]: the published ports of the swarm.
//! - [`ingress_ipv6`]: the local containers that serve IPv6 clients.
//! - [`host_ports`]: the ports that single containers publish.
//! - [`bridges`]: `docker_gwbridge`, and the bridges that containers may reach.
//! - [`probe_keys`]: the keys that sign probes.
//! - [`constants`]: addresses and numbers that are equal on all nodes.
//! - [`links`]: describes the node's interfaces, and computes the MTU.
//! - [`uplinks`]: finds the interfaces and addresses that serve clients.
//! - [`peer_addresses`]: chooses between the public and the local address of a node behind NAT.
//! - [`problems`]: problems of the node's network, and their remedies.
//! - [`allow_lists`]: enforces `skep.ingress.allow` for ports in host mode, and in the firewall.
//! - [`deny_list`]: the clients that are exempt from bans, and the firewall table for bans.
//! - [`source_port_remap`]: keeps outgoing connections from using published ports.
//! - [`flow_table_warning`]: decides when the flow table is nearly full.
//! - [`tunnel`]: the peers and keys of encrypted networks, and key rotation.
//! - [`connectivity`]: finds broken paths to other nodes.
//! - [`router_containers`]: the containers that route for other networks.
//! - [`policy`]: compiles isolation, and ingress and egress rules.
//! - [`datapath_tables`]: builds the data plane's tables from assignments, liveness and local endpoints.
//! - [`flow_summary`]: adds names to the connections that `skep flows` shows.
//! - [`container_dns_table`], [`dns_zones`]: the names that containers and external clients can resolve.
//! - [`floating_ip_placement`]: chooses the interface for each floating IP.
//! - [`firewall`]: the text of the node's nftables table.
//! - [`iptables_rules`]: Skep's rules in the iptables chains of other programs.
//! - [`port_forwarding`]: the rules that forward published ports to other hosts during a migration from
//!   Docker Swarm.
//! - [`nft_events`]: detects that another program removed the node's table, or rules that accept Skep's
//!   packets.
//! - [`dns_rate_limit`]: the firewall table that limits queries to the swarm's DNS zones.
//! - [`container_dns_redirect`], [`container_notrack`]: the nftables rules in a container's own namespace.
//! - [`nft_samples`]: scripts with every kind of rule, to check that `nft` accepts them.
//! - [`firewall_errors`]: shortens the errors of `nft` and `iptables` to one line.
//! - [`resolv_conf`], [`proc_net_tcp`]: a container's `/etc/resolv.conf`, and its open sockets.
//! - [`address_set`], [`name_hash`], [`nft_syntax`]: helpers of the other modules.

pub mod address_set;
pub(crate) mod allow_lists;
pub(crate) mod bridges;
pub mod connectivity;
pub mod constants;
pub(crate) mod container_dns_redirect;
pub mod container_dns_table;
pub(crate) mod container_notrack;
pub(crate) mod datapath_tables;
pub(crate) mod deny_list;
pub(crate) mod dns_rate_limit;
pub(crate) mod dns_zones;
pub mod driver_records;
pub(crate) mod firewall;
pub(crate) mod firewall_errors;
pub(crate) mod floating_ip_placement;
pub(crate) mod flow_summary;
pub(crate) mod flow_table_warning;
pub mod host_ports;
pub(crate) mod ingress_ipv6;
pub(crate) mod iptables_rules;
pub mod links;
pub(crate) mod name_hash;
pub(crate) mod nft_events;
pub(crate) mod nft_samples;
pub(crate) mod nft_syntax;
pub mod peer_addresses;
pub(crate) mod policy;
pub mod port_forwarding;
pub(crate) mod probe_keys;
pub mod problems;
pub mod proc_net_tcp;
pub mod published_ports;
pub mod resolv_conf;
pub(crate) mod router_containers;
pub(crate) mod source_port_remap;
pub mod tunnel;
pub(crate) mod uplinks;
