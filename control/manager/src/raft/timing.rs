//! Sets Raft's heartbeat interval, lease and election timeouts, and the number of entries between snapshots.

use std::time::Duration;

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// The leader lease: a leader counts as alive for this long after its last message. Voters refuse other
/// candidates during that time.
pub const LEASE: Duration = Duration::from_millis(800);
pub const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(800);
pub const MAX_ELECTION_TIMEOUT: Duration = Duration::from_millis(1400);
/// Number of entries between snapshots, unless the swarm's spec sets one.
pub const DEFAULT_SNAPSHOT_INTERVAL: u64 = 10_000;
/// Number of entries kept from before a snapshot, for slow followers.
pub const KEEP_ENTRIES: u64 = 500;
