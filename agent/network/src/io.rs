//! The I/O of the node's network. The files in `network/io/` manage interfaces and routes (`links.rs`), run firewall commands
//! (`nft.rs`, `iptables.rs`, `firewalld.rs`), reserve published ports (`guard.rs`), and change kernel settings (`sysctl.rs`).

pub mod default_route;
pub mod driver_socket;
pub mod firewalld;
pub mod forwarding_file;
pub mod guard;
pub mod host_ports;
pub mod iptables;
pub mod key_file;
pub mod links;
pub mod namespace;
pub mod nft;
pub mod nft_events;
pub mod port_owner;
pub mod port_proxy;
pub mod readable;
pub mod records_file;
pub mod resolv_conf;
pub mod routes;
pub mod sandbox;
pub mod sysctl;
pub mod test_socket;
pub mod tool;
