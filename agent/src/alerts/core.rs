//! Rules of alerts as pure functions.
//!
//! - [`webhook`]: where alerts go, and where the swarm keeps that.
//! - [`memory`]: when each fault began, and which alerts were sent.
//! - [`message`]: what is sent.
//! - [`shown`]: what `skep alert ls` and `skep status` show.

pub mod memory;
pub mod message;
pub mod shown;
pub mod webhook;
