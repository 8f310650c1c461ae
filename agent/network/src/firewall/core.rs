//! Builds the text of the rules, and recognizes the events that report their removal.

pub(crate) mod alias_chains;
pub(crate) mod check_schedule;
pub(crate) mod confined_host_ports;
pub(crate) mod conntrack;
pub(crate) mod detour;
pub(crate) mod docker_dns;
pub(crate) mod docker_user;
pub mod foreign_rules;
pub(crate) mod host_port_rule;
pub(crate) mod input_filter;
pub(crate) mod iptables_rules;
pub(crate) mod mark_chains;
pub(crate) mod nft_events;
pub(crate) mod nft_listing;
pub(crate) mod recent_rules;
pub(crate) mod ruleset;
pub(crate) mod samples;
pub(crate) mod stale_flows;
pub mod ufw;
