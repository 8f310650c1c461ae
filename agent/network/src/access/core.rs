//! Builds the data plane entries and the firewall rules of allow lists and bans.

pub mod address_set;
pub mod allow_lists;
pub(crate) mod bridge_clients;
pub(crate) mod confined_bridges;
pub(crate) mod deny_list;
