//! Sets Raft's heartbeat interval, lease and election timeouts, and the number of entries between snapshots.

use std::time::Duration;

/// Between two appends of the leader that carry nothing. They keep members up to date; the pulse says that the leader lives.
pub const HEARTBEAT: Duration = Duration::from_millis(250);
/// Between two pulses of the leader ([`super::pulse`]).
pub const PULSE: Duration = Duration::from_millis(200);
/// A leader is heard if it spoke not longer ago than this; voters refuse others for as long.
pub const LEASE: Duration = Duration::from_millis(800);
/// The lease of openraft is as short as it may be. [`super::hearing`] keeps the real lease, which ends when a leader hands over.
pub const CORE_LEASE: Duration = Duration::from_millis(HEARTBEAT.as_millis() as u64 + 2);
pub const ELECTION_MIN: Duration = Duration::from_millis(800);
pub const ELECTION_MAX: Duration = Duration::from_millis(1400);
/// Entries between snapshots, unless the swarm's spec says another number.
pub const SNAPSHOT_EVERY: u64 = 10_000;
/// Entries kept behind a snapshot for slow followers.
pub const KEEP_ENTRIES: u64 = 500;
