//! Writes the bans to the eBPF maps and to the firewall.

pub(crate) mod deny_list;
