//! Access to the kernel, with one file for each kernel interface.

pub mod allow_lists;
pub mod attach;
pub mod attach_point;
mod bpf_syscall;
pub mod bpffs;
pub mod cgroup;
mod cgroup_link_update;
mod clsact;
pub mod device;
pub mod direct_subnets;
pub mod egress_networks;
pub mod flows;
pub mod kernel_requirements;
pub mod maps;
pub mod netns_cookie;
pub mod network_set;
pub mod packet_socket;
mod program_cache;
pub mod program_loader;
pub mod raw_map;
pub mod tcp_sockets;
pub mod test_run;
pub mod typed_map;
