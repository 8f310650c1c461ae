//! The wire format. Never reuse a tag.
//!
//! Each side first sends a handshake: `skep-vol`, then the min and the max version that it supports (16 bits
//! each). Frames follow: a 32-bit length, then a [`Message`] of that length. Numbers are big-endian. An empty
//! frame is a keepalive.
//!
//! ```text
//! target:  ListEntry... Hashes... Listed
//! source:  changes... Sync                  once for each pass
//! target:  Synced
//! source:  Finish                           after the last pass
//! target:  Finished
//! ```
//!
//! A session of `replication.rs` has several directories. The target lists them one after the other. The
//! source begins the changes of each directory with `Select`, and ends a recovery point with `Commit`. The
//! target responds to `Commit` with `Synced`, too.
//!
//! Either side may send `Failed` at any time, which ends the session.

use prost::Message as _;

use super::entry::{Kind, Time};
use super::path;
use crate::error::Error;

const MAGIC: &[u8; 8] = b"skep-vol";
const MIN_VERSION: u16 = 1;
const MAX_VERSION: u16 = 1;
/// The max size of a frame, in bytes.
pub const MAX_FRAME_BYTES: usize = 2 << 20;
/// The max number of extended attributes of one file. `MAX_XATTR_BYTES` limits their total size.
pub const MAX_XATTRS: usize = 4096;
pub const MAX_XATTR_BYTES: usize = 1 << 20;

pub type Handshake = [u8; 12];

pub fn handshake() -> Handshake {
    let mut handshake = [0; 12];
    handshake[..8].copy_from_slice(MAGIC);
    handshake[8..10].copy_from_slice(&MIN_VERSION.to_be_bytes());
    handshake[10..].copy_from_slice(&MAX_VERSION.to_be_bytes());
    handshake
}

pub fn check_handshake(theirs: &Handshake) -> Result<(), Error> {
    if !theirs.starts_with(MAGIC) {
        return Err(Error::Protocol("its handshake belongs to another protocol"));
    }
    let oldest = u16::from_be_bytes([theirs[8], theirs[9]]);
    let newest = u16::from_be_bytes([theirs[10], theirs[11]]);
    if oldest > MAX_VERSION || newest < MIN_VERSION {
        return Err(Error::Version {
            ours: MAX_VERSION,
            theirs: newest,
        });
    }
    Ok(())
}

/// Decodes a frame. The returned path is guaranteed to be valid.
pub fn decode(frame: &[u8]) -> Result<(Vec<u8>, Body), Error> {
    let message = Message::decode(frame).map_err(|_| Error::Protocol("it cannot be decoded"))?;
    match message.body {
        None => Err(Error::Protocol("its type is unknown")),
        _ if !path::is_valid(&message.path) => Err(Error::Protocol("its path is not inside the directory")),
        Some(Body::Link(existing)) if !path::is_valid(&existing) => {
            Err(Error::Protocol("its link does not point inside the directory"))
        }
        Some(Body::Attributes(attributes)) if !attributes.is_valid() => {
            Err(Error::Protocol("its attributes are out of range"))
        }
        Some(Body::Failed(Failure { text, transient })) => Err(Error::Peer {
            text: text.chars().filter(|c| !c.is_control()).take(2000).collect(),
            transient,
        }),
        Some(body) => Ok((message.path, body)),
    }
}

pub fn encode(path: &[u8], body: Body) -> Vec<u8> {
    Message {
        path: path.to_vec(),
        body: Some(body),
    }
    .encode_to_vec()
}

#[derive(Clone, PartialEq, prost::Message)]
struct Message {
    /// The file that the message is about, if any.
    #[prost(bytes = "vec", tag = "1")]
    path: Vec<u8>,
    #[prost(
        oneof = "Body",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20"
    )]
    body: Option<Body>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Body {
    #[prost(message, tag = "2")]
    ListEntry(ListEntry),
    #[prost(message, tag = "3")]
    Hashes(Hashes),
    #[prost(message, tag = "4")]
    Listed(()),
    /// Creates an empty file, a directory, a symbolic link or a special file. The path must not exist.
    #[prost(message, tag = "5")]
    Create(Kind),
    /// Creates a hard link to the file with this path.
    #[prost(bytes = "vec", tag = "6")]
    Link(Vec<u8>),
    /// Removes a name. A directory must be empty.
    #[prost(message, tag = "7")]
    Remove(()),
    /// Sets the size in bytes.
    #[prost(uint64, tag = "8")]
    Resize(u64),
    #[prost(message, tag = "9")]
    Write(Write),
    #[prost(message, tag = "10")]
    Zeros(Extent),
    #[prost(message, tag = "11")]
    Hole(Extent),
    #[prost(message, tag = "12")]
    Attributes(Attributes),
    /// Ends a pass. The target responds when all changes are on its disk.
    #[prost(message, tag = "13")]
    Sync(()),
    #[prost(message, tag = "14")]
    Synced(()),
    #[prost(message, tag = "15")]
    Finish(()),
    #[prost(message, tag = "16")]
    Finished(()),
    #[prost(message, tag = "17")]
    Failed(Failure),
    /// Selects the directory (numbered from 0) that the following changes apply to.
    #[prost(uint32, tag = "18")]
    Select(u32),
    #[prost(message, tag = "19")]
    Commit(Commit),
    /// The checksum of a file's contents (`checksum.rs`). It is sent before `Commit` for each file that has
    /// changed and is not empty.
    #[prost(fixed64, tag = "20")]
    Checksum(u64),
}

/// Marks a recovery point: with the changes so far, the target has a consistent snapshot of the source's
/// directories.
#[derive(Clone, PartialEq, Eq, prost::Message, serde::Serialize, serde::Deserialize)]
pub struct Commit {
    /// The time by the source's clock, in nanoseconds since 1970.
    #[prost(int64, tag = "1")]
    pub at: i64,
    /// How long the source's programs were frozen, in milliseconds.
    #[prost(uint32, tag = "2")]
    pub pause_ms: u32,
    /// The caller's description of the data. The target keeps the last one that is not empty.
    #[prost(string, tag = "3")]
    pub metadata: String,
}

/// One entry in the target's file listing.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListEntry {
    /// The file's number. Files are numbered from 0 in the order in which they first appear in the listing.
    /// Hard links share a number.
    #[prost(uint64, tag = "1")]
    pub file: u64,
    #[prost(message, required, tag = "2")]
    pub kind: Kind,
    #[prost(uint64, tag = "3")]
    pub size: u64,
}

/// The hashes of one span of a file that the target has. Spans without this message are holes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Hashes {
    #[prost(uint64, tag = "1")]
    pub file: u64,
    #[prost(uint64, tag = "2")]
    pub span: u64,
    /// The concatenated hashes, 16 bytes per block.
    #[prost(bytes = "vec", tag = "3")]
    pub hashes: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Write {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub data: Vec<u8>,
}

/// A byte range of a file.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Extent {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint64, tag = "2")]
    pub length: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Attributes {
    #[prost(uint32, tag = "1")]
    pub mode: u32,
    #[prost(uint32, tag = "2")]
    pub owner: u32,
    #[prost(uint32, tag = "3")]
    pub group: u32,
    #[prost(message, required, tag = "4")]
    pub modified: Time,
    #[prost(message, required, tag = "5")]
    pub accessed: Time,
    /// All extended attributes, sorted by name. ACLs and file capabilities are among them.
    #[prost(message, repeated, tag = "6")]
    pub xattrs: Vec<Xattr>,
}

impl Attributes {
    /// Whether the attributes are in range. In particular, rejects values that the kernel interprets as
    /// "leave unchanged": `u32::MAX` as owner or group, and certain nanosecond values above one second.
    fn is_valid(&self) -> bool {
        self.mode <= 0o7777
            && self.owner.max(self.group) < u32::MAX
            && self.modified.nanos.max(self.accessed.nanos) < 1_000_000_000
            && self.xattrs.len() <= MAX_XATTRS
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Xattr {
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Failure {
    #[prost(string, tag = "1")]
    pub text: String,
    #[prost(bool, tag = "2")]
    pub transient: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_node_is_accepted_while_it_speaks_our_version() {
        assert_eq!(&handshake(), b"skep-vol\0\x01\0\x01");
        assert_eq!(check_handshake(b"skep-vol\0\x01\0\x07"), Ok(()));
        assert_eq!(
            check_handshake(b"skep-vol\0\x02\0\x07"),
            Err(Error::Version { ours: 1, theirs: 7 })
        );
        assert!(matches!(
            check_handshake(b"HTTP/1.1 200"),
            Err(Error::Protocol(_))
        ));
    }
}
