//! Pure code that several features share.

pub mod constants;
pub mod endpoint;
pub(crate) mod interface_names;
pub(crate) mod name_hash;
pub(crate) mod netfilter;
pub(crate) mod netlink_message;
pub(crate) mod nft_syntax;
pub mod ports;
pub mod problems;
pub mod proc_net_tcp;
pub mod tcp_diag;
pub(crate) mod tool_output;
pub(crate) mod udp_diag;
