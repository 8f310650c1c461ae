//! Connections of the API: to the node's Docker Engine, with their time limits (`io/engine.rs`), and from clients
//! (`io/backlog.rs`, `io/linger.rs`, `io/peer.rs`).

pub mod backlog;
pub mod engine;
pub mod linger;
pub mod peer;
