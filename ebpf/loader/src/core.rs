//! The pure functions of the loader. `map_contents` computes the maps' contents, and `policy` adds network
//! policy to them. `port_groups` groups published ports, and `backend_rows` ranks their tasks.
//! `slot_allocator` places task lists and rows in arrays. `table_sizes` sizes the flow tables, and
//! `flow_eviction` chooses flows to evict. `local_addresses` lists the addresses at which local processes
//! reach published ports. `free_list` and `diff` help to write the maps. `btf_fallback` adapts the programs
//! to a kernel without BTF. `task_list_history` versions the task lists, and `flow_routes` finds displaced
//! flows. `uplink_map` lists the interfaces on which outside traffic arrives. `link_local` adds the
//! containers' link-local addresses, and `multicast` lists the receivers of broadcast and multicast.
//! `resolved_addresses` shares the map of resolved addresses among services. `policy_transition` keeps
//! allowed traffic flowing while rules are replaced. `open_connections` makes flows for the connections
//! that are older than the policy. `contents_cache` limits `map_contents` to the changed endpoints.

pub mod backend_rows;
pub mod btf_fallback;
pub mod contents_cache;
pub mod diff;
pub mod flow_eviction;
pub mod flow_routes;
pub mod free_list;
pub mod link_local;
pub mod local_addresses;
pub mod map_contents;
pub mod multicast;
pub mod open_connections;
pub mod policy;
pub mod policy_transition;
pub mod port_groups;
pub mod resolved_addresses;
pub mod slot_allocator;
pub mod table_sizes;
pub mod task_list_history;
pub mod uplink_map;
