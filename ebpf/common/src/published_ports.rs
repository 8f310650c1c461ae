//! The layout of the eBPF maps of published ports: the ports, their allowed clients, their tasks and their
//! load-balancing tables. Also limits the total number of tasks behind published ports.

use crate::Address;

/// `PublishedKey::protocol`: marks the port's entry for IPv6 clients, which lists the tasks' IPv6 addresses.
pub const PUBLISHED_V6: u16 = 1 << 8;

/// The key of `PUBLISHED`: a protocol, a port and, optionally, a dedicated floating IP.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct PublishedKey {
    /// The dedicated floating IP. All zeros stands for the node's own addresses and for all floating IPs that
    /// are not dedicated.
    pub address: Address,
    pub protocol: u16,
    pub port_be: u16,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct PublishedValue {
    pub seed: u64,
    /// The index of the port's first row in `ROWS`, or [`NO_ROWS`]. The port's table of rows is replaced
    /// atomically, so a packet sees either the old table or the new one.
    pub rows_base: u32,
    pub rows_mask: u32,
    /// The index of the port's first task in `TASKS`.
    pub tasks_base: u32,
    pub tasks: u32,
    pub network: u32,
    pub algorithm: u32,
    pub target_port_be: u16,
    /// The number of *retired* records: tasks as they were in earlier versions of the list. These records
    /// follow the current tasks in `TASKS`.
    pub retired: u16,
    pub flags: PublishedFlags,
    /// The version of the port's tasks and affinity, or 0 if they have never changed. It is the time of the
    /// last change, in units of 1/[`VERSIONS_PER_S`] s of CLOCK_MONOTONIC. Each change gets a higher version.
    /// Versions of different nodes are not comparable.
    pub version: u32,
    /// The set in `ALLOWED` that a client must be in, or 0 if all clients may connect.
    pub allowed: u32,
}

impl PublishedValue {
    /// The length of the port's list in `TASKS`.
    #[inline(always)]
    pub const fn records(&self) -> u32 {
        self.tasks + self.retired as u32
    }

    /// Whether the node's stack handles the port instead of the routing mesh.
    #[inline(always)]
    pub fn is_left_to_host(&self) -> bool {
        let flags = PublishedFlags::HOST | PublishedFlags::PASSED;
        self.flags.intersects(flags)
    }
}

/// `PublishedValue::rows_base`: the port has no table, and the programs compute each packet's row from the
/// tasks.
pub const NO_ROWS: u32 = u32::MAX;

/// The resolution of [`PublishedValue::version`]. 32 bits last for 17 years of uptime.
pub const VERSIONS_PER_S: u32 = 8;
/// How long a published port counts as recently changed after its task list changes, in seconds. During this
/// time, nodes may still lack the routes to flows whose hash now selects another node (`flow_route.rs`). The
/// time allows for several lost announcements, and for the managers to give up on a node whose agent is down.
pub const SETTLE_TIME_S: u32 = 60;

/// How long tasks may reply from a port that is no longer published, in seconds. A removed service thus
/// finishes its responses, and closes its connections.
pub const LAST_REPLY_TIME_S: u32 = 300;

/// Whether the change that created `version` is less than [`SETTLE_TIME_S`] old.
#[inline(always)]
pub const fn is_recent(version: u32, now_s: u32) -> bool {
    version != 0 && now_s <= version / VERSIONS_PER_S + SETTLE_TIME_S
}

bitflags::bitflags! {
    /// How a published port is served.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct PublishedFlags: u32 {
        /// Replies leave from the task's node.
        const DSR = 1;
        /// The node's Docker Engine publishes the port. The programs only check who may connect, and leave
        /// the rest to the node's stack.
        const HOST = 2;
        /// The client's address alone chooses the row, so all connections of one client reach one task.
        const BY_CLIENT = 4;
        /// The loader sets this flag after [`Self::BY_CLIENT`] was switched on or off. The switch changes the
        /// hash, so an open connection may now hash to a different row than it did when it was opened.
        const AFFINITY_CHANGED = 8;
        /// The service still runs in Docker Swarm. Packets to the node's own addresses go to the node's
        /// firewall, which forwards them.
        const PASSED = 16;
        /// The port may have had [`Self::PASSED`] earlier. TCP connections that were opened while it had that
        /// flag still go to the firewall.
        const WAS_PASSED = 32;
        /// The host has rules of its own. A packet that can open a flow must pass the firewall first. With
        /// IPv6, it is refused instead. The flag applies only on the entry node.
        const DOCKER_USER = 1 << 14;
        /// The deny list has entries, so the programs look up each client.
        const DENY_LIST = 1 << 15;
    }
}

/// The key of `ALLOWED`: one allowed prefix of client addresses, in a numbered set. See
/// [`PublishedValue::allowed`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct AllowedKey {
    /// The set's number, with `KEY_V6` for IPv6. The bit keeps `::/0` from matching IPv4-mapped addresses.
    pub set: u32,
    pub address: Address,
}

impl AllowedKey {
    /// The length of the whole key, in bits.
    pub const BITS: u32 = 8 * size_of::<Self>() as u32;
}

/// The number of tasks in a row. Each is on a different node, so a row survives the loss of three nodes.
pub const COLUMNS: usize = 4;
/// The value of a row's column that has no task.
pub const NO_TASK: u16 = u16::MAX;

/// One row of a load-balancing table in `ROWS`. It lists task indexes, relative to `tasks_base`, in order of
/// preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub struct Row {
    pub tasks: [u16; COLUMNS],
}

bitflags::bitflags! {
    /// The state of a task behind a published port.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
    #[repr(transparent)]
    pub struct TaskFlags: u32 {
        /// The task keeps its flows, but gets no new ones.
        const DRAINING = 1;
    }
}

/// A record in `TASKS`. That map has one list of tasks for each service and address family. The current tasks
/// come first, sorted by `task_hash`. They are followed by *retired* records, which describe recent versions
/// of the list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub struct TaskValue {
    pub task_hash: u64,
    pub address: Address,
    pub node: u32,
    pub flags: TaskFlags,
    /// The first version of the task list that has this record.
    pub since: u32,
    /// The first version of the task list that no longer has this record; [`TaskValue::CURRENT`] if the
    /// record is not retired.
    pub until: u32,
}

impl TaskValue {
    pub const CURRENT: u32 = u32::MAX;

    #[inline(always)]
    pub const fn is_in(&self, version: u32) -> bool {
        self.since <= version && version < self.until
    }
}

/// The capacity of `ROWS`, for all tables together (4 MiB). Tables are only an optimization: see [`NO_ROWS`].
pub const MAX_ROWS: u32 = 1 << 19;
/// The capacity of `TASKS` (10 MiB). The tasks of a full ingress network (/16) in both address families fill
/// half of the map. The other half is needed because a new task list is written before the old one is
/// released.
pub const MAX_TASKS: u32 = 1 << 18;
/// The capacity of `PUBLISHED`. The managers accept 40,000 published ports
/// (`control/orchestrator/src/network/port_limit.rs`), and each port has up to two entries.
pub const MAX_PUBLISHED: u32 = 1 << 17;
/// The max number of entries in `PUBLISHED` for ports with [`PublishedFlags::HOST`].
pub const MAX_PUBLISHED_BY_HOST: u32 = MAX_PUBLISHED - 80_000;

const _: () = assert!(size_of::<PublishedKey>() == 20);
const _: () = assert!(size_of::<PublishedValue>() == 48);
const _: () = assert!(size_of::<AllowedKey>() == 20);
const _: () = assert!(size_of::<Row>() == 8);
const _: () = assert!(size_of::<TaskValue>() == 40);
