//! Installs the rules with `nft`, `iptables` and firewalld, and restores them when another program removes
//! them.

pub(crate) mod boot;
pub(crate) mod conntrack;
pub mod docker_dns;
pub(crate) mod firewalld;
pub(crate) mod foreign_rules;
pub(crate) mod input_filter;
pub mod iptables;
pub(crate) mod nft_events;
pub mod nftables;
pub(crate) mod ufw;
pub(crate) mod user_rules;
pub(crate) mod watcher;
