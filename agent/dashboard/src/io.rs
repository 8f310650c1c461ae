//! The dashboard's access to TLS certificates and to the node's API.

pub mod api;
pub mod tls;
