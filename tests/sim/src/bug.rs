//! Lists the bugs that tests plant to show that they find bugs. A bug is planted on one simulated disk, and affects only the code that
//! uses this disk. No switch for a bug is compiled into the program `skep`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// One of 16 fsyncs of the Raft log is skipped.
    LogNotSynced,
    /// A file that replaces another file is not synced.
    FileNotSynced,
    /// Folders are not synced.
    FolderNotSynced,
    /// The Raft log acknowledges a vote and does not store it.
    VoteNotStored,
    /// The Raft log commits with one fsync instead of two.
    OnePhaseCommit,
    /// The Raft log drops entries before the snapshot that replaces them is on the disk.
    PurgeDoesNotWait,
    /// A snapshot that took long to build replaces a newer snapshot from the leader.
    OldSnapshotWins,
    /// A manager that starts leaves a gap between its log and a snapshot from the leader.
    GapAfterSnapshot,
    /// A manager that starts relies on a snapshot whose name is not durable yet.
    StartDoesNotSync,
    /// A new Raft log has its final name before it is complete.
    LogMadeInPlace,
    /// A new unlock key locks the Raft keys while the node's key still needs the old unlock key.
    RelockInTwoSteps,
}
