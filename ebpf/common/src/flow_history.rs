//! The limits of the map `HISTORY`, which holds the kinds of traffic that a node has seen since user space
//! last read it. See `ebpf/programs/src/flow_history.rs`.

/// The capacity of `HISTORY`. A full map takes 1.3 MiB.
pub const HISTORY_ENTRIES: u32 = 6144;
/// Until a period has added this many entries, a container may exceed its quota.
pub const HISTORY_SHARED_ENTRIES: u32 = 2048;
/// The slots of `HISTORY_QUOTAS`: first those of the containers' interfaces, then those of the services with
/// published ports, and then one for the sum.
pub const HISTORY_INTERFACE_SLOTS: u32 = 1024;
pub const HISTORY_SERVICE_SLOTS: u32 = 64;
pub const HISTORY_TOTAL_SLOT: u32 = HISTORY_INTERFACE_SLOTS + HISTORY_SERVICE_SLOTS;
