//! Calls between nodes: gRPC over mutual TLS on the managers' port. `control/manager/proto/` lists the calls and who may use them.
//!
//! In reading order:
//! - Messages: [`hello`] (a node's report about itself), [`wire`] (all other messages), [`contents`] (how secrets and configs travel),
//!   [`pieces`] (how large messages travel), [`report`] (the states of tasks).
//! - Connections: [`tls`] (who is at the other end), [`gate`] (closes connections), [`moves`] (new addresses of managers),
//!   [`channel`] (dials), [`line`] (a connection inside a call).
//! - The node's side: [`client`] (its session, and all other calls).
//! - The manager's side: [`orders`] and [`inbox`] (logs and connections that a manager asks nodes for), [`server`].

pub mod channel;
pub mod client;
pub mod contents;
pub mod core;
pub mod gate;
pub mod hello;
pub mod inbox;
pub mod line;
pub mod moves;
pub mod peer;
pub mod pieces;
mod report;
pub mod tls;
pub mod wire;
