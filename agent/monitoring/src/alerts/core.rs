//! Pure functions that decide when alerts are sent, and what they contain.
//!
//! - [`webhook`]: the URL that alerts are sent to, and how the swarm stores it.
//! - [`tracker`]: when each issue began, and which alerts were sent.
//! - [`message`]: the alert's JSON body.
//! - [`status`]: the output of `skep alert ls` and `skep status`.

pub(crate) mod message;
pub mod status;
pub(crate) mod tracker;
pub mod webhook;
