//! The pure logic: paths, messages, the sender's model of the target, and the changes that make the target
//! equal to the source.

pub mod blocks;
pub mod checksum;
pub mod entry;
pub mod path;
pub mod recovery_point_time;
pub mod standby_index;
pub mod target_model;
pub mod tree_diff;
pub mod wire;
pub mod write_trace;
