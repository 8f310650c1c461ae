//! The checks of `skep doctor`: pure functions that turn facts into findings. Each file holds its own limits,
//! texts and remedies.
//!
//! - [`closed_mesh`]: whether a firewall closes all published ports. Only the agent runs this check.
//! - [`docker_rules`]: whether Docker's bridges still have their NAT rules.
//! - [`engine`]: Docker's version and settings.
//! - [`host`]: kernel, file systems, disks, time, routes, ports in use, the node's certificate.
//! - [`firewall`]: closed ports, `DOCKER-USER`, mixed variants of iptables.
//! - [`firewall_mesh`]: nftables chains that close the routing mesh, or that it bypasses.
//! - [`firewall_remedy`]: the commands that open ports.
//! - [`firewall_verdict`]: whether a firewall lets a packet pass.
//! - [`iptables`], [`nft`]: parse a firewall's rules.
//! - [`speed_hints`]: whether another MTU or direct paths would help.
//! - [`report`]: the output.

pub mod closed_mesh;
pub mod docker_rules;
pub mod engine;
pub(crate) mod firewall;
pub(crate) mod firewall_mesh;
pub(crate) mod firewall_remedy;
pub(crate) mod firewall_verdict;
pub(crate) mod host;
pub(crate) mod iptables;
pub(crate) mod nft;
pub mod report;
pub(crate) mod speed_hints;
