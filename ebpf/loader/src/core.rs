//! The pure half of the loader. `contents` fills the maps, `published` groups published ports, and `rows` ranks their tasks. `slots`
//! places task lists and rows in their arrays. `sizes` says how many flows fit, and `room` which flows are evicted. `sockets` lists
//! the addresses on which a node's own processes find published ports. `regions` and `diff` help to write the maps.

pub mod contents;
pub mod diff;
pub mod published;
pub mod regions;
pub mod room;
pub mod rows;
pub mod sizes;
pub mod slots;
pub mod sockets;
