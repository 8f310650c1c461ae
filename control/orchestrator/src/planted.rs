//! Switches for bugs that the simulation plants, to show that it finds bugs (`docs/testing.md`). The program `skep` has no way to turn
//! a switch on, and a release build does not contain the bugs.

use std::sync::OnceLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A new manager votes before it has the log.
    EarlyVoter,
    /// A manager that knows no leader leaves without telling anybody.
    SilentLeave,
    /// A client that read a service before its rollback can save the failed spec again.
    FailedSpecReturns,
    /// A manager that leads again records what nodes told it in its earlier term.
    OldReports,
    /// A hand-over whose future is dropped never ends.
    HalfHandOver,
    /// The disk skips some fsyncs of the Raft log.
    SkippedFsync,
    /// The Raft log acknowledges a vote and does not store it.
    UnstoredVote,
    /// The leader counts a manager that did not answer as one that has the entries.
    CommitWithoutQuorum,
    /// A new manager gets the Raft id of a former manager.
    ReusedId,
    /// The leader answers a read without asking a quorum.
    StaleRead,
}

static PLANTED: OnceLock<Bug> = OnceLock::new();

/// Plants a bug in this whole process. Only the first call has an effect.
pub fn plant(bug: Bug) {
    PLANTED.get_or_init(|| bug);
}

#[inline]
pub fn is_planted(bug: Bug) -> bool {
    cfg!(debug_assertions) && PLANTED.get() == Some(&bug)
}
