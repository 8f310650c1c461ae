//! A node's network: overlays, the routing mesh, floating IPs, encryption, DNS and the firewall.
//!
//! The agent calls [`serve_driver`] first, even without a swarm, because Docker waits for that socket when it
//! starts. It calls [`start()`] once the node is in a swarm, and gets a [`Network`].
//!
//! Each feature has a folder, with its pure functions in `core/` and its access to the host in `io/`. A
//! feature uses only those above it:
//!
//! | folder | purpose |
//! |---|---|
//! | `core`, `io` | small pieces that several features share |
//! | `closures` | ports that stay open after an upgrade, until the user confirms |
//! | `peers` | the addresses and the liveness of other nodes |
//! | `links` | the node's interfaces and uplinks |
//! | `ipsec` | the host's IPsec policies, which the fast path must not bypass |
//! | `encryption` | the WireGuard devices of encrypted networks |
//! | `bridges` | `docker_gwbridge`, and the host's other bridges |
//! | `host_ports` | `docker run -p` and `mode=host` on overlays |
//! | `floating_ip` | addresses that move between nodes |
//! | `access` | allow lists and bans |
//! | `policy` | isolation, and ingress and egress rules |
//! | `mesh` | the ports that every node serves |
//! | `port_forwarding` | published ports during a migration from Docker Swarm |
//! | `dns` | names for containers and for outside clients |
//! | `firewall` | the nftables table `skep`, iptables, ufw and firewalld |
//! | `overlay` | networks, endpoints and virtual IPs |
//! | `gateway` | the configuration of this node's HTTP gateway |
//! | `datapath` | combines the features' entries, and writes the eBPF maps |
//! | `flows` | the expiry of connections, and `skep flows` |
//! | `connectivity` | tests of the paths to other nodes |
//! | `direct_paths` | packets without VXLAN to the nodes of the same segment |
//! | `driver` | Docker's network driver, which connects containers |
//! | `reconciler` | runs the features as steps, when their inputs change |
//!
//! `reconciler/core/order.rs` lists the steps, and states the order that safety needs.
//!
//! # Invariants
//!
//! - Packets of an encrypted network never leave a node unencrypted, whatever fails.
//! - A container starts only when its rules are in force. A failed step of the network leaves no unrelated
//!   step out of date.
//! - A node serves a floating IP only while it holds the lease. A lease needs a majority of the observers,
//!   unless there are only two, or the address has `--allow-minority`. Without a majority under that option,
//!   and after a recovery of the swarm, a node yields to any host that answers for the address.
//! - Every dropped packet is counted with a reason.
//! - Handlers of the network driver never call Docker and never wait for a manager, because Docker waits for
//!   them.

pub mod access;
mod bridges;
mod closures;
pub mod connectivity;
pub mod core;
mod datapath;
mod direct_paths;
pub mod dns;
mod driver;
pub mod encryption;
mod error;
pub mod firewall;
pub mod floating_ip;
mod flows;
pub mod gateway;
mod host_ports;
mod inputs;
pub mod io;
mod ipsec;
pub mod links;
mod mesh;
mod network;
mod overlay;
pub mod peers;
mod policy;
pub mod port_forwarding;
mod reconciler;
mod start;
mod teardown;

pub use driver::io::local_networks::remove_local_networks;
pub use driver::io::state::{Driver, DriverError};
pub use error::NetworkError;
pub use firewall::core::docker_user::has_rules as has_refusing_rules;
pub use inputs::{DesiredNetworkState, NetworkConfig, TlsIdentity};
pub use network::Network;
pub use start::{remove_driver_socket, serve_driver, start};
pub use teardown::NetworkCleanup;
