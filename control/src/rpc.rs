//! Calls between nodes: gRPC over mutual TLS on the managers' port. Which calls there are, and who may use them: `control/build.rs`.
//!
//! In reading order:
//! - Messages: [`hello`] (what a node says of itself), [`wire`] (all others), [`contents`] (how secrets and configs travel).
//! - Connections: [`tls`] (who is at the other end), [`gate`] (closes connections), [`moves`] (new addresses of managers),
//!   [`channel`] (dials), [`line`] (a connection inside a call).
//! - The node's side:  [`client`] (its session, and all other calls).
//! - The manager's side: [`orders`] and [`inbox`] (logs and connections that a manager asks nodes for), [`server`].

pub mod channel;
pub mod client;
pub mod contents;
mod core;
pub mod gate;
pub mod hello;
pub mod inbox;
pub mod line;
pub mod moves;
pub mod orders;
pub mod server;
pub mod tls;
pub mod wire;
