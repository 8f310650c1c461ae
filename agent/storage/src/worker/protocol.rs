//! The messages between a worker and its parent. Both come from one build, so there is no version.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::replication::Commit;

/// The first request to a transfer worker. It is sent together with the [`Options`](crate::Options).
#[derive(Serialize, Deserialize)]
pub enum Request {
    Measure {
        dir: PathBuf,
    },
    Receive {
        dir: PathBuf,
    },
    /// Starts a sender. [`SenderRequest`]s follow.
    Send {
        dir: PathBuf,
    },
    /// Starts a replicator. [`ReplicatorRequest`]s follow.
    Replicate {
        dirs: Vec<PathBuf>,
    },
    Standby {
        location: PathBuf,
        dirs: usize,
    },
    SendBack {
        location: PathBuf,
        number: usize,
        at: i64,
    },
    Unpack {
        location: PathBuf,
        at: i64,
        dirs: Vec<PathBuf>,
    },
}

#[derive(Serialize, Deserialize)]
pub enum SenderRequest {
    Pass,
    CatchUp,
    Finish,
}

#[derive(Serialize, Deserialize)]
pub enum ReplicatorRequest {
    CatchUp,
    Capture,
    EndRound(Option<Commit>),
}

/// A progress report or the final result of a request. Each line from a worker is a `Result` of this type and
/// [`Error`](crate::Error).
#[derive(Serialize, Deserialize)]
pub enum Response<T, P> {
    Progress(P),
    Done(T),
}
