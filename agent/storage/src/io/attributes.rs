//! Reads and sets owners, modes, time stamps and extended attributes. Linux stores ACLs and file capabilities
//! as extended attributes.

use rustix::fs::{self, AtFlags, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::{Errno, Result};

use super::root_dir::Handle;
use crate::core::entry::{Entry, Kind, Time};
use crate::core::wire::{Attributes, MAX_XATTR_BYTES, MAX_XATTRS, Xattr};

/// The kernel's limit for the list of names, and for one value, in bytes.
const XATTR_MAX: usize = 64 << 10;
/// Attributes that are never copied, because each host's security modules set them according to their own
/// policy and keys.
const HOST_SPECIFIC_XATTRS: [&[u8]; 3] = [b"security.selinux", b"security.ima", b"security.evm"];

/// Combines the scanned metadata with the file's extended attributes. Fails with `E2BIG` if those do not fit
/// into a message.
pub fn read(handle: &Handle, entry: &Entry) -> Result<Attributes> {
    let proc_path = handle.proc_path();
    let mut xattrs = Vec::new();
    let mut bytes = 0;
    for name in xattr_names(&proc_path)? {
        let mut buffer = vec![0; XATTR_MAX];
        let length = match fs::getxattr(&proc_path, &name, &mut buffer[..]) {
            // The attribute was removed after it was listed.
            Err(Errno::NODATA) => continue,
            result => result?,
        };
        bytes += name.len() + length;
        if bytes > MAX_XATTR_BYTES || xattrs.len() == MAX_XATTRS {
            return Err(Errno::TOOBIG);
        }
        xattrs.push(Xattr {
            name,
            value: buffer[..length].to_vec(),
        });
    }
    Ok(Attributes {
        mode: entry.mode,
        owner: entry.owner,
        group: entry.group,
        modified: entry.stamp.modified,
        accessed: entry.accessed,
        xattrs,
    })
}

/// Sets all attributes, and removes other extended attributes, such as an inherited ACL. An error names the
/// action that failed.
///
/// The order matters: `chown` removes setuid bits and capabilities, and setting an ACL changes the mode.
pub fn write(handle: &Handle, attributes: &Attributes) -> std::result::Result<(), (&'static str, Errno)> {
    let proc_path = handle.proc_path();
    let during = |action| move |errno| (action, errno);
    let owner = Uid::from_raw(attributes.owner);
    let group = Gid::from_raw(attributes.group);
    fs::chownat(handle, "", Some(owner), Some(group), AtFlags::EMPTY_PATH)
        .map_err(during("set the owner of"))?;
    write_xattrs(&proc_path, &attributes.xattrs).map_err(during("set the extended attributes of"))?;
    if handle.stat().map_err(during("read"))?.kind.format != Kind::SYMLINK {
        fs::chmod(&proc_path, Mode::from_raw_mode(attributes.mode)).map_err(during("set the mode of"))?;
    }
    let time = |time: Time| Timespec {
        tv_sec: time.seconds,
        tv_nsec: time.nanos.into(),
    };
    let times = Timestamps {
        last_access: time(attributes.accessed),
        last_modification: time(attributes.modified),
    };
    fs::utimensat(fs::CWD, &proc_path, &times, AtFlags::empty()).map_err(during("set the time stamps of"))
}

fn write_xattrs(proc_path: &str, desired: &[Xattr]) -> Result<()> {
    for name in xattr_names(proc_path)? {
        if !desired.iter().any(|xattr| xattr.name == name) {
            fs::removexattr(proc_path, &name)?;
        }
    }
    for xattr in desired
        .iter()
        .filter(|xattr| !HOST_SPECIFIC_XATTRS.contains(&xattr.name.as_slice()))
    {
        fs::setxattr(proc_path, &xattr.name, &xattr.value, XattrFlags::empty())?;
    }
    Ok(())
}

/// Returns the names of a file's extended attributes, sorted and without the host-specific ones.
fn xattr_names(proc_path: &str) -> Result<Vec<Vec<u8>>> {
    // Most files have no attributes, and need no buffer.
    if let Ok(0) | Err(Errno::OPNOTSUPP) = fs::listxattr_query(proc_path) {
        return Ok(Vec::new());
    }
    let mut list = vec![0; XATTR_MAX];
    let length = fs::listxattr(proc_path, &mut list[..])?;
    let names = list[..length].split(|byte| *byte == 0);
    let mut names: Vec<_> = names
        .filter(|name| !name.is_empty() && !HOST_SPECIFIC_XATTRS.contains(name))
        .map(<[u8]>::to_vec)
        .collect();
    names.sort();
    Ok(names)
}
