//! Pure functions that decide when alerts are sent, and what they say.
//!
//! - [`webhook`]: the address that alerts go to, and how the swarm stores it.
//! - [`memory`]: when each fault began, and which alerts were sent.
//! - [`message`]: what is sent.
//! - [`shown`]: what `skep alert ls` and `skep status` show.

pub mod memory;
pub mod message;
pub mod shown;
pub mod webhook;
