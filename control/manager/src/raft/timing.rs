//! Sets Raft's heartbeat interval, lease and election timeouts, and the number of entries between snapshots.
//!
//! The managers must work at a round trip of one second. The data plane does not wait for an election.

use std::time::Duration;

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// The leader lease: a leader counts as alive for this long after its last message. Voters refuse other
/// candidates during that time.
///
/// The lease must outlast two round trips and a [`HEARTBEAT_INTERVAL`]. One heartbeat is in flight at a time,
/// and its acknowledgement counts from the moment when the heartbeat was due.
pub const LEASE: Duration = Duration::from_millis(2500);
/// How often a manager checks the lease while heartbeats are missing.
pub const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
pub const MIN_ELECTION_TIMEOUT: Duration = LEASE;
pub const MAX_ELECTION_TIMEOUT: Duration = Duration::from_millis(3100);
/// The timeout of a short query to another manager. A new connection needs three round trips: for TCP, TLS
/// and the query.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// Number of entries between snapshots, unless the swarm's spec sets one.
pub const DEFAULT_SNAPSHOT_INTERVAL: u64 = 10_000;
/// Number of entries kept from before a snapshot, for slow followers.
pub const KEEP_ENTRIES: u64 = 500;
