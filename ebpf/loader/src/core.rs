//! The pure functions of the loader. `contents` computes the maps' contents, `published` groups published
//! ports, and `rows` ranks their tasks. `slots` places task lists and rows in arrays. `sizes` sizes the flow
//! tables, and `eviction` chooses flows to evict. `sockets` lists the addresses at which local processes
//! reach published ports. `free_list` and `diff` help to write the maps. `btf_fallback` adapts the programs
//! to a kernel without BTF. `history` versions the task lists, and `routes` finds displaced flows.
//! `policy` adds network policy to the contents.

pub mod backend_rows;
pub mod btf_fallback;
pub mod diff;
pub mod flow_eviction;
pub mod flow_routes;
pub mod free_list;
pub mod local_access;
pub mod map_contents;
pub mod policy;
pub mod port_groups;
pub mod slot_allocator;
pub mod table_sizes;
pub mod task_history;
pub mod uplinks;
