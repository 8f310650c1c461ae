//! Who may connect to published ports: allow lists (`skep.ingress.allow`) and bans (`skep ingress deny`). The
//! eBPF programs enforce both. The firewall enforces them again for packets that reach the node's network
//! stack.

pub mod core;
pub(crate) mod io;
