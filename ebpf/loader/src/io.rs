//! Access to the kernel, with one file for each kernel interface.

pub mod allowed;
pub mod attach;
pub mod attach_point;
pub mod bpffs;
pub mod cgroup;
mod clsact;
pub mod device;
pub mod flows;
pub mod kernel;
mod link;
pub mod maps;
pub mod netns;
pub mod object;
pub mod packet_socket;
mod program_cache;
pub mod raw_map;
pub mod table;
pub mod test_run;
