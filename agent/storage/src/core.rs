//! The pure parts: paths, messages, what the sender knows of the target, and which changes make the target equal to the source.

pub mod arrange;
pub mod blocks;
pub mod checksum;
pub mod clock;
pub mod entry;
pub mod index;
pub mod path;
pub mod replica;
pub mod trace;
pub mod wire;
