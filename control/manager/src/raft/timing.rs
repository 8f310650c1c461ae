//! Sets Raft's heartbeat interval, lease and election timeouts, and the number of entries between snapshots.

use std::time::Duration;

/// How often the leader sends an append without entries, to keep the members up to date. Separate heartbeats
/// signal that the leader is alive.
pub const EMPTY_APPEND_INTERVAL: Duration = Duration::from_millis(250);
/// Interval of the leader's heartbeats ([`super::heartbeat`]).
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// The leader lease: a leader counts as alive for this long after its last message. Voters refuse other
/// candidates during that time.
pub const LEASE: Duration = Duration::from_millis(800);
/// openraft's own leader lease, set as short as possible. [`super::leader_lease`] tracks the lease that Skep
/// relies on, because a leadership transfer must be able to end that lease early.
pub const CORE_LEASE: Duration = Duration::from_millis(EMPTY_APPEND_INTERVAL.as_millis() as u64 + 2);
pub const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(800);
pub const MAX_ELECTION_TIMEOUT: Duration = Duration::from_millis(1400);
/// Number of entries between snapshots, unless the swarm's spec sets one.
pub const DEFAULT_SNAPSHOT_INTERVAL: u64 = 10_000;
/// Number of entries kept from before a snapshot, for slow followers.
pub const KEEP_ENTRIES: u64 = 500;
