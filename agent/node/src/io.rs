//! The node's own files in the state directory, and what it reads from the kernel.

pub mod assignment_cache;
pub mod container_process;
pub mod container_sockets;
pub mod dynamic_ports;
pub mod file_system;
pub mod interface_record;
pub mod kept_unlock_key;
pub mod local_networks;
pub mod nat;
pub mod running_containers;
pub mod sandbox_files;
pub mod seen_raft_index;
