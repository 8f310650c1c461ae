//! The I/O of the node's network. The files in `io/` manage interfaces and routes (`links.rs`), run firewall
//! commands (`nft.rs`, `iptables.rs`, `firewalld.rs`), reserve published ports (`port_guard.rs`), and change
//! kernel settings (`sysctl.rs`).

pub mod async_fd;
pub mod connectivity_socket;
pub mod default_route;
pub mod driver_socket;
pub mod firewalld;
pub mod host_ports;
pub mod iptables;
pub mod key_file;
pub mod links;
pub mod namespace;
pub mod nft;
pub mod nft_events;
pub mod policy_routes;
pub mod port_forwarding_file;
pub mod port_guard;
pub mod port_owner;
pub mod port_proxy;
pub mod records_file;
pub mod resolv_conf;
pub mod sandbox;
pub mod sysctl;
pub mod tool_error;
