//! Examines the host for `skep doctor`. Most files gather the facts for one file of `core/`.
//!
//! - [`backup`]: whether the nightly backup failed.
//! - [`engine`]: why Docker does not answer, and where it listens.
//! - [`host`]: kernel, disks, time, ports, routes, the node's certificate.
//! - [`firewall`]: the firewall rules, read with `iptables-save` and `nft`.

pub mod backup;
pub mod engine;
pub mod host;
