//! Converts a file's type and attributes to and from restic's form, which is called a *node*.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use serde_json::json;
use skep_storage::backups::source_files::SourceFile;
use skep_storage::{Attributes, Error, Kind, Time, Xattr};

/// The setuid, setgid and sticky bits, each as a pair of its Linux and its Go value. restic stores the mode
/// as Go's `fs.FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
const FIFO: u32 = 0o010_000;
const CHARACTER_DEVICE: u32 = 0o020_000;
const BLOCK_DEVICE: u32 = 0o060_000;
const SOCKET: u32 = 0o140_000;

/// Converts a file to a restic node. Omits metadata that differs between two copies of the same file, so that
/// unchanged directories take no new space.
pub fn to_restic_node(source: &SourceFile) -> Result<Node, Error> {
    let entry = &source.entry;
    let attributes = source.attributes()?;
    let device = source.entry.kind.device;
    let unsupported = |reason| Error::Unsupported {
        path: source.path.display().to_string(),
        reason,
    };
    // The bits are the file types of Go's `fs.FileMode`.
    let (kind, kind_bits) = match entry.kind.format {
        Kind::DIRECTORY => (NodeType::Dir, 1 << 31),
        Kind::SYMLINK => (
            NodeType::from_link(Path::new(OsStr::from_bytes(&entry.kind.target))),
            1 << 27,
        ),
        BLOCK_DEVICE => (NodeType::Dev { device }, 1 << 26),
        CHARACTER_DEVICE => (NodeType::Chardev { device }, 1 << 26 | 1 << 21),
        FIFO => (NodeType::Fifo, 1 << 25),
        SOCKET => (NodeType::Socket, 1 << 24),
        _ => (NodeType::File, 0),
    };
    let special = SPECIAL_BITS.iter().filter(|(linux, _)| entry.mode & linux != 0);
    // restic cannot parse a year that is negative or has more than four digits.
    let seconds = attributes
        .modified
        .seconds
        .clamp(-62_000_000_000, 253_000_000_000);
    let time = Timestamp::new(seconds, attributes.modified.nanos as i32).ok();
    let mut meta = Metadata {
        mode: Some(entry.mode & 0o777 | kind_bits | special.map(|(_, go)| go).sum::<u32>()),
        mtime: time,
        atime: time,
        ctime: time,
        uid: Some(entry.owner),
        gid: Some(entry.group),
        size: entry.stamp.size,
        ..Metadata::default()
    };
    if entry.is_hard_linked() {
        meta.inode = entry.stamp.inode.number;
        meta.device_id = entry.stamp.inode.device;
        meta.links = entry.links.into();
    }
    for Xattr { name, value } in attributes.xattrs {
        // `rustic_core` does not export its type for extended attributes, so a value is built by
        // deserializing JSON.
        let parsed = String::from_utf8(name)
            .ok()
            .and_then(|name| serde_json::from_value(json!({"name": name, "value": null})).ok());
        meta.extended_attributes
            .push(parsed.ok_or_else(|| unsupported("the name of an extended attribute is not UTF-8"))?);
        if let Some(last) = meta.extended_attributes.last_mut() {
            last.value = Some(value);
        }
    }
    Ok(Node::new_node(
        source.path.file_name().unwrap_or_default(),
        kind,
        meta,
    ))
}

pub fn node_kind(node: &Node) -> Kind {
    let (format, device) = match node.node_type {
        NodeType::File => (Kind::FILE, 0),
        NodeType::Dir => (Kind::DIRECTORY, 0),
        NodeType::Symlink { .. } => (Kind::SYMLINK, 0),
        NodeType::Dev { device } => (BLOCK_DEVICE, device),
        NodeType::Chardev { device } => (CHARACTER_DEVICE, device),
        NodeType::Fifo => (FIFO, 0),
        NodeType::Socket => (SOCKET, 0),
    };
    let target = match node.is_symlink() {
        true => node.node_type.to_link().as_os_str().as_bytes().to_vec(),
        false => Vec::new(),
    };
    Kind {
        format,
        target,
        device,
    }
}

pub fn to_attributes(meta: Metadata) -> Attributes {
    let mode = meta.mode.unwrap_or(0o600);
    let nanos = meta.mtime.unwrap_or_default().as_nanosecond();
    let special = SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0);
    let time = Time {
        seconds: nanos.div_euclid(1_000_000_000) as i64,
        nanos: nanos.rem_euclid(1_000_000_000) as u32,
    };
    let xattrs = meta.extended_attributes.into_iter().map(|xattr| Xattr {
        name: xattr.name.into_bytes(),
        value: xattr.value.unwrap_or_default(),
    });
    Attributes {
        mode: mode & 0o777 | special.map(|(linux, _)| linux).sum::<u32>(),
        owner: meta.uid.unwrap_or(0),
        group: meta.gid.unwrap_or(0),
        modified: time,
        accessed: time,
        xattrs: xattrs.collect(),
    }
}
