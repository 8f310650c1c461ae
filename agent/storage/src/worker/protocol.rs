//! The messages between a worker and its parent. Both run the same program, so there is no version.

use std::io;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;

use crate::error::Error;
use crate::replication::Commit;

/// The first request to a transfer worker. It is sent together with the [`Options`](crate::Options).
#[derive(Serialize, Deserialize)]
pub enum Request {
    Measure {
        folder: PathBuf,
    },
    Receive {
        folder: PathBuf,
    },
    /// [`SenderRequest`]s follow.
    Send {
        folder: PathBuf,
    },
    /// [`ReplicatorRequest`]s follow.
    Copy {
        folders: Vec<PathBuf>,
    },
    Hold {
        location: PathBuf,
        folders: usize,
    },
    SendBack {
        location: PathBuf,
        number: usize,
        at: i64,
    },
    Unpack {
        location: PathBuf,
        at: i64,
        folders: Vec<PathBuf>,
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

/// A successful step of a request. Each line from a worker is a `Result` of this type and [`Error`].
#[derive(Serialize, Deserialize)]
pub enum Response<T, P> {
    Progress(P),
    Done(T),
}

pub async fn write(socket: &mut OwnedWriteHalf, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    socket.write_all(&line).await
}

pub fn parse<T: DeserializeOwned>(line: &str) -> Result<T, Error> {
    // The parser's error could quote a secret.
    serde_json::from_str(line).map_err(|_| Error::worker("invalid message"))
}
