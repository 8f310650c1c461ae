//! The user-space half of the data plane: loads the eBPF programs, attaches them to interfaces, and fills their maps.
//!
//! In reading order: `tables` is the caller's input, `core` turns it into map contents without side effects, `io` talks to the
//! kernel, and [`Datapath`] ties them together.

mod core;
mod datapath;
mod io;
mod tables;

pub use crate::core::rows;
pub use crate::core::sizes::{BYTES_PER_FLOW, max_flows};
pub use crate::core::sockets::stand_ins;
pub use datapath::{
    Build, Datapath, DatapathError, FlowRoutes, FlowTables, ForeignPackets, Liveness, Seen, Watch,
};
pub use io::cgroup::has_root as has_cgroup_root;
pub use io::kernel::{check_kernel, hook as hook_of_kernel};
pub use io::object::{Program, check_programs};
pub use io::place::Hook;
pub use io::test_run::{TestOutcome, TestPacket, Verdict};
pub use skep_ebpf_common::{
    DropReason, ETHERTYPE_TEST, FOREIGN_LENGTH, FOREIGN_MAGIC, GATEWAY_MAC, GUARD_MARK, KNOCK,
    MAX_ROUTED_NETWORKS, STAND_INS, STAND_INS_PREFIX, TUNNEL_ADDRESSES, published,
};
pub use tables::*;
