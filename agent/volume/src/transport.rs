//! The mTLS connections between two nodes for moves and replication. A manager relays them if the nodes
//! cannot reach each other.

pub mod connection;
pub mod listener;
