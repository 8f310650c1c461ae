//! Keeps a copy of some folders on another node. The copy is always one whole instant of all folders, and earlier instants stay for a day.
//!
//! A [`Copier`] on the source sends changes as a move does. It needs the programs frozen only while it looks at the last changes, and
//! sends those afterwards. [`hold`] on the target collects the changes, and applies them all or none (`copies/store.rs`). [`unpack`]
//! makes real folders from an instant, and [`send_back`] takes one to the source.

mod copier;
#[cfg(test)]
mod fuzz;
mod holder;
mod journal;
mod layout;
mod store;
#[cfg(test)]
mod tests;
mod unpack;
mod verify;

pub use copier::Copier;
pub use holder::{held, hold};
pub use layout::Held;
pub use unpack::{send_back, unpack};

pub use crate::core::wire::Commit;
