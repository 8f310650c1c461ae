//! What `skep doctor` reads and tries on the host. Most files gather the facts for one file of `doctor/core/`.
//!
//! - [`backup`]: whether the nightly backup failed.
//! - [`engine`]: why Docker is silent, and where it listens.
//! - [`host`]: kernel, disks, time, ports, routes, the node's certificate.
//! - [`firewall`]: the rules, by `iptables-save` and `nft`.

pub mod backup;
pub mod engine;
pub mod firewall;
pub mod host;
