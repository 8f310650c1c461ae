//! Shares a limited number of places among clients, so that no client can keep the others out. A place is an open connection, or a
//! question that waits for its answer. The agent's listeners all use this crate.
//!
//! In reading order:
//! - [`core::source`]: which addresses count as one client, and as one network;
//! - [`core::table`]: who gives way when the places are used up;
//! - [`Places`]: the same for tasks, which end when they lose their place.

pub mod core;
mod io;

pub use core::source::Source;
pub use core::table::{Limits, Table};
pub use io::places::{Place, Places};
