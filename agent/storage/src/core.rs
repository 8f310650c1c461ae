//! The pure logic: paths, messages, the sender's model of the target, and the changes that make the target
//! equal to the source.

pub mod blocks;
pub mod checksum;
pub mod clock;
pub mod entry;
pub mod index;
pub mod path;
pub mod replica;
pub mod tree_diff;
pub mod wire;
pub mod write_trace;
