//! The user-space half of the data plane: loads the eBPF programs, attaches them to interfaces, and fills
//! their maps.
//!
//! In reading order: `tables` is the caller's input, `core` turns it into map contents without side effects,
//! `io` talks to the kernel, and [`Datapath`] ties them together.
//!
//! # Invariants
//!
//! - The programs and their tables are pinned. Packets are forwarded while the agent is down.
//! - An upgrade keeps open connections. The programs of a new map layout handle no packet before their tables
//!   are complete.
//! - A sync writes an entry before the entries that refer to it. After an error, the next sync completes the
//!   work.
//! - A flow between containers is never evicted for a flow to a published port.

mod core;
mod datapath;
mod io;
mod tables;

pub use self::core::link_local::link_local_address;
pub use self::core::local_addresses::placeholders;
pub use self::core::open_connections::OpenConnection;
pub use self::core::policy::is_public;
pub use self::core::table_sizes::{BYTES_PER_FLOW, MAX_FLOWS, MIN_FLOWS, max_flows};
pub use crate::core::backend_rows;
pub use datapath::{
    Build, Datapath, DatapathError, DirectLink, DirectPaths, DsrProbes, FlowRoutes, FlowSample, FlowTables,
    Liveness, ResolvedAddresses, TrafficKinds, Watch,
};
pub use io::attach_point::Hook;
pub use io::cgroup::has_root as has_cgroup_root;
pub use io::kernel_requirements::{check_kernel, hook as kernel_hook};
pub use io::program_loader::{Program, check_programs};
pub use io::tcp_sockets::open_connections;
pub use io::test_run::{TestOutcome, TestPacket, Verdict};
pub use skep_ebpf_common::{
    ADDRESS_LIFETIME_S, CONFINED_BRIDGE_SOURCE, CONFINED_MARK, DSR_PROBE_LENGTH, DSR_PROBE_MAGIC, DropReason,
    ECHO_PAYLOAD, ETHERTYPE_TEST, GATEWAY_MAC, GUARD_MARK, MAX_PORT_RANGES, MAX_ROUTED_NETWORKS,
    MESH_ADDRESS_V6, PLACEHOLDERS, PLACEHOLDERS_PREFIX, PortRange, PublishedFlags, REPLY_ONLY_MARK, Redirect,
    RuleKey, SOURCE_PORT_MARK, TRACKED_MARK, TUNNEL_ADDRESSES, ViolationKey, Workload, WorkloadFlags,
};
pub use skep_ebpf_common::{
    ADMITTED_MARK, ADMITTED_WITHOUT_DF, COLUMNS, CONFINED_SENDER_MARK, HISTORY_SHARED_ENTRIES,
    UNFILTERED_MARK,
};
pub use skep_ebpf_common::{
    DIRECT_TEST_MAGIC, DIRECT_TEST_OFFSET, DIRECT_TEST_TTL, DirectTraffic, ETHERTYPE_DIRECT_TEST,
};
pub use skep_ebpf_common::{TASK_ECHO_LENGTH, TASK_ECHO_MAGIC};
pub use tables::*;
