//! The checks of `skep doctor`: pure functions that turn facts into findings. Each file holds its own limits,
//! texts and remedies.
//!
//! - [`engine`]: Docker's version and settings.
//! - [`host`]: kernel, file systems, disks, time, routes, ports in use, the node's certificate.
//! - [`firewall`]: closed ports, `DOCKER-USER`, mixed variants of iptables.
//! - [`opening`]: the commands that open ports.
//! - [`packets`]: whether a firewall lets a packet pass.
//! - [`iptables`], [`nft`]: read a firewall's rules.
//! - [`known`]: what the running agent adds.
//! - [`report`]: what is printed.

pub mod agent_report;
pub mod engine;
pub mod firewall;
pub mod host;
pub mod iptables;
pub mod nft;
pub mod open_ports;
pub mod report;
pub mod rule_eval;
