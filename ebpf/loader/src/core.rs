//! The pure functions of the loader. `contents` computes the maps' contents, `published` groups published
//! ports, and `rows` ranks their tasks. `slots` places task lists and rows in arrays. `sizes` sizes the flow
//! tables, and `eviction` chooses flows to evict. `sockets` lists the addresses at which local processes
//! reach published ports. `regions` and `diff` help to write the maps. `linkage` adapts the programs to a
//! kernel without BTF. `history` versions the task lists, and `routes` finds displaced flows.

pub mod contents;
pub mod diff;
pub mod eviction;
pub mod history;
pub mod linkage;
pub mod published;
pub mod regions;
pub mod routes;
pub mod rows;
pub mod sizes;
pub mod slots;
pub mod sockets;
pub mod uplinks;
