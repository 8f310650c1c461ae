//! The I/O of the node's network. The files in `io/` manage interfaces and routes (`links.rs`), run firewall
//! commands (`nft.rs`, `iptables.rs`, `firewalld.rs`), reserve published ports (`port_reservation.rs`), and
//! change kernel settings (`sysctl.rs`).

pub(crate) mod async_fd;
pub(crate) mod connectivity_socket;
pub(crate) mod container_ipv6_default_route;
pub mod container_sockets;
pub(crate) mod driver_records_file;
pub(crate) mod firewalld;
pub mod forwarding_reply_routes;
pub mod host_dns_settings;
pub(crate) mod host_ports;
pub mod iptables;
pub(crate) mod ipv6_port_proxy;
pub mod links;
pub mod namespace;
pub mod nft;
pub(crate) mod nft_events;
pub mod port_forwarding_file;
pub(crate) mod port_owner;
pub(crate) mod port_reservation;
pub mod sysctl;
pub mod tool_error;
pub(crate) mod wireguard_key_file;
