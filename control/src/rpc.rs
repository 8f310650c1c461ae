//! Calls between nodes: gRPC over mutual TLS on the managers' port. Who may call, and limits for connections:
//! `rpc/server/`. How long a node waits for a manager: `rpc/channel.rs` (connecting), `rpc/client.rs` (its
//! session), `rpc/client/single.rs` (all else).
//!
//! In reading order: [`wire`] (messages), [`tls`] (who is at the other end), [`gate`] (connections that can be
//! closed), [`channel`] (calling), [`client`] (the node's side), [`join`] (a new node's first
//! calls), [`server`] (the manager's side), [`inbox`] (logs and connections that a manager waits for), [`line`] (such a
//! connection), [`contents`] (how secrets and configs travel in a session).

pub mod channel;
pub mod client;
pub mod contents;
mod core;
pub mod gate;
pub mod inbox;
pub mod join;
pub mod line;
pub mod moves;
pub mod server;
pub mod tls;
pub mod wire;
