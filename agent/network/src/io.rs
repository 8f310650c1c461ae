//! Access to the host that several features share.

pub(crate) mod async_fd;
pub mod kept_sockets;
pub(crate) mod listener_watch;
pub mod namespace;
pub(crate) mod netlink_socket;
pub(crate) mod nft;
pub(crate) mod nft_table;
pub(crate) mod port_owner;
pub mod server_sockets;
pub mod sysctl;
pub mod tcp_diag;
#[cfg(test)]
pub(crate) mod test_namespace;
pub mod tool_error;
pub(crate) mod tool_timeout;
pub(crate) mod udp_diag;
