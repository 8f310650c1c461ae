//! The on-disk layout of a standby copy. These are stored formats: never reuse a tag.
//!
//! | file | what it holds |
//! |---|---|
//! | `head` | the number N of the newest state. Replacing this file atomically commits a new state |
//! | `commit` | the last `Commit` message that had metadata |
//! | `index-N` | the names and attributes of state N (`core/standby_index.rs`) |
//! | `files/ID` | the contents of a file, also of a removed file that an earlier state has |
//! | `redo-N` | the writes that lead to state N, until they are in `files/` |
//! | `past-K`, `undo-K` | the names and the writes that lead from state K + 1 back to state K |

use std::io;
use std::path::{Path, PathBuf};

use prost::Message;
use rustix::io::Errno;
use skep_common::{disk, if_found, remove_tree};

use crate::core::standby_index::{Id, Index, IndexDiff};
use crate::core::wire::Commit;
use crate::error::Error;

/// The times of a standby copy's recovery points, in nanoseconds since 1970 by the source's clock.
#[derive(Clone, Copy, PartialEq, Eq, Message, serde::Serialize, serde::Deserialize)]
pub struct RecoveryTimes {
    /// The time of the newest recovery point.
    #[prost(int64, tag = "1")]
    pub newest_at: i64,
    /// When the data last changed. This is the time of the earliest recovery point whose data equals that of
    /// the newest recovery point.
    #[prost(int64, tag = "2")]
    pub changed_at: i64,
    /// The time of the oldest recovery point in the history.
    #[prost(int64, tag = "3")]
    pub oldest_at: i64,
}

/// The status of a standby copy.
#[derive(Clone, Copy, PartialEq, Eq, Message, serde::Serialize, serde::Deserialize)]
pub struct StandbyStatus {
    /// `None` until the first copy is complete.
    #[prost(message, optional, tag = "7")]
    pub times: Option<RecoveryTimes>,
    /// The duration of the last freeze on the source.
    #[prost(uint32, tag = "4")]
    pub pause_ms: u32,
    /// The size of the files. Before the first recovery point, this is the amount received so far.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
    /// The disk space that the history takes.
    #[prost(uint64, tag = "6")]
    pub history_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Head {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The number of the oldest state that is kept.
    #[prost(uint64, tag = "2")]
    pub oldest: u64,
    /// The highest file id allocated so far.
    #[prost(uint64, tag = "3")]
    pub last_id: Id,
    #[prost(message, required, tag = "4")]
    pub status: StandbyStatus,
}

impl Head {
    pub fn is_complete(&self) -> bool {
        self.status.times.is_some()
    }
}

/// The record of an earlier state in the history.
#[derive(Clone, PartialEq, Message)]
pub struct HistoryEntry {
    /// The time of the first recovery point that had this state's data.
    #[prost(int64, tag = "1")]
    pub at: i64,
    /// When the next state replaced this one, in Unix seconds by the target's clock.
    #[prost(uint64, tag = "2")]
    pub ended_secs: u64,
    /// The diff from the next state's index to this state's index.
    #[prost(message, required, tag = "3")]
    pub reverse_diff: IndexDiff,
    /// The files that the undo journal changes.
    #[prost(uint64, repeated, tag = "4")]
    pub overwritten: Vec<Id>,
    /// The files that this state has and the next state has deleted. Their contents are still in `files/`.
    #[prost(uint64, repeated, tag = "5")]
    pub removed: Vec<Id>,
    /// The disk space that only this state needs.
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
}

/// The directory of one standby copy.
pub struct Layout(pub PathBuf);

impl Layout {
    pub fn numbered(&self, kind: &str, number: u64) -> PathBuf {
        self.0.join(format!("{kind}-{number}"))
    }

    pub fn files(&self) -> PathBuf {
        self.0.join("files")
    }

    pub fn file(&self, id: Id) -> PathBuf {
        self.files().join(id.to_string())
    }

    /// Reads the file `head`, which names the newest state. Without that file, the standby copy is empty.
    pub fn head(&self) -> Result<Head, Error> {
        Ok(read(&self.0.join("head"))?.unwrap_or_default())
    }

    pub fn write_head(&self, head: &Head) -> Result<(), Error> {
        write(&self.0.join("head"), head)
    }

    pub fn commit(&self) -> Result<Option<Commit>, Error> {
        read(&self.0.join("commit"))
    }

    pub fn write_commit(&self, commit: &Commit) -> Result<(), Error> {
        write(&self.0.join("commit"), commit)
    }

    pub fn index(&self, head: &Head) -> Result<Index, Error> {
        let mut index = Index::default();
        if head.number > 0 {
            index.apply(read_required(&self.numbered("index", head.number))?);
        }
        Ok(index)
    }

    pub fn write_index(&self, number: u64, index: &Index) -> Result<(), Error> {
        write(&self.numbered("index", number), &Index::default().diff_to(index))
    }

    pub fn history_entry(&self, number: u64) -> Result<HistoryEntry, Error> {
        read_required(&self.numbered("past", number))
    }

    pub fn write_history_entry(&self, number: u64, entry: &HistoryEntry) -> Result<(), Error> {
        write(&self.numbered("past", number), entry)
    }
}

/// The path of a file's contents inside `files/`.
pub fn content_path(id: Id) -> Vec<u8> {
    id.to_string().into_bytes()
}

/// Returns a function that describes a failed action on a file of the copy.
pub fn file_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Error + use<> {
    let path = path.display().to_string();
    move |error| match Errno::from_io_error(&error).unwrap_or(Errno::IO) {
        Errno::NOSPC | Errno::DQUOT => Error::DiskFull { path: path.clone() },
        errno => Error::File {
            action,
            path: path.clone(),
            side: "target",
            errno,
        },
    }
}

/// Removes a file or a directory, if it exists. The removal is not synced: after a power loss, the next
/// session repeats it.
pub fn remove(path: &Path) -> Result<(), Error> {
    let removed = match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => remove_tree(path),
        other => other,
    };
    if_found(removed).map(drop).map_err(file_error("remove", path))
}

/// Writes a message, followed by its BLAKE3 hash.
fn write(path: &Path, message: &impl Message) -> Result<(), Error> {
    let mut bytes = message.encode_to_vec();
    bytes.extend(*blake3::hash(&bytes).as_bytes());
    disk::replace(path, &bytes).map_err(file_error("write", path))
}

fn read<T: Message + Default>(path: &Path) -> Result<Option<T>, Error> {
    let Some(bytes) = if_found(disk::read(path)).map_err(file_error("read", path))? else {
        return Ok(None);
    };
    let intact = bytes
        .split_last_chunk()
        .filter(|(content, hash)| blake3::hash(content).as_bytes() == *hash);
    let message = intact.and_then(|(content, _)| T::decode(content).ok());
    message
        .map(Some)
        .ok_or_else(|| Error::Damaged(format!("{} has a wrong checksum", path.display())))
}

fn read_required<T: Message + Default>(path: &Path) -> Result<T, Error> {
    read(path)?.ok_or_else(|| Error::Damaged(format!("{} is missing", path.display())))
}
