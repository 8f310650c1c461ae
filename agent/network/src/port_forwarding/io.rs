//! Stores the forwarding table, and installs its firewall rules and routes.

pub mod file;
pub mod nft_table;
pub mod reply_routes;
