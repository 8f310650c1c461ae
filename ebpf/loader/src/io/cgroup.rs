//! Attaches the eBPF socket programs for the node's own processes to the root cgroup. The links are pinned,
//! so they outlive the agent. The errors here say why attaching failed, such as a missing cgroup2 file
//! system.
//!
//! Each program recognises the sockets of its own node by the cookie of the node's network namespace.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use aya::Ebpf;
use aya::pin::PinError;
use aya::programs::links::{FdLink, LinkError};
use aya::programs::{CgroupAttachMode, CgroupSockAddr, CgroupSockAddrAttachType as Call, ProgramError};
use skep_common::{FileContext, FileError, chain};

use crate::io::{bpffs, cgroup_link_update, program_cache};

#[derive(Debug, thiserror::Error)]
pub enum CgroupError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("read /proc/thread-self/mountinfo: {0}")]
    Mounts(#[source] io::Error),
    #[error("no cgroup2 file system is mounted with its root")]
    NoMount,
    #[error("the eBPF object has no {0}")]
    Missing(&'static str),
    #[error("load program {program}: {}", chain(source))]
    Load {
        program: &'static str,
        source: ProgramError,
    },
    #[error("attach {program} to cgroup {path}: {}", chain(source))]
    Attach {
        program: &'static str,
        path: PathBuf,
        source: ProgramError,
    },
    #[error("keep the link of {program}: {}", chain(source))]
    IntoFdLink {
        program: &'static str,
        source: LinkError,
    },
    #[error("pin {path}: {}", chain(source))]
    Pin { path: PathBuf, source: PinError },
}

/// A group of socket programs that work only if all of them are attached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// Translates destinations, and hides the translation from the process. Also closes the VXLAN port to
    /// users other than root.
    Dial,
    /// Rejects binds to published ports.
    Guard,
}

impl Group {
    pub const ALL: [Group; 2] = [Group::Dial, Group::Guard];

    /// The name of each program in the group, with the system call that it hooks.
    const fn programs(self) -> &'static [(&'static str, Call)] {
        match self {
            // The programs that restore the dialed address are attached first, so that no process sees a
            // translated address.
            Group::Dial => &[
                ("socket_recvmsg4", Call::UDPRecvMsg4),
                ("socket_recvmsg6", Call::UDPRecvMsg6),
                ("socket_getpeername4", Call::GetPeerName4),
                ("socket_getpeername6", Call::GetPeerName6),
                ("socket_sendmsg4", Call::UDPSendMsg4),
                ("socket_sendmsg6", Call::UDPSendMsg6),
                ("socket_connect6", Call::Connect6),
                ("socket_connect4", Call::Connect4),
            ],
            Group::Guard => &[("socket_bind4", Call::Bind4), ("socket_bind6", Call::Bind6)],
        }
    }
}

/// Whether any program of the group has a pinned link, possibly from an earlier agent.
pub fn is_attached(pins: &Path, group: Group) -> bool {
    let mut programs = group.programs().iter();
    programs.any(|(program, _)| pin(pins, program).exists())
}

/// Updates or creates the group's pinned links. After an error, some programs may be attached, and the next
/// call completes the rest.
pub fn attach(object: &mut Ebpf, pins: &Path, group: Group) -> Result<(), CgroupError> {
    // Load all programs before attaching any, so that none is attached if the verifier rejects one of them.
    for &(program, call) in group.programs() {
        load(object, pins, program, call)?;
    }
    for (program, _) in group.programs() {
        attach_one(object, pins, program)?;
    }
    Ok(())
}

/// Opens the cached program, or loads and caches it.
fn load(object: &mut Ebpf, pins: &Path, program: &'static str, call: Call) -> Result<(), CgroupError> {
    let failed = |source| CgroupError::Load { program, source };
    let loaded = get(object, program)?;
    let path = program_cache::path(pins, program);
    if path.exists() {
        *loaded = CgroupSockAddr::from_pin(path, call).map_err(failed)?;
        return Ok(());
    }
    if loaded.fd().is_err() {
        loaded.load().map_err(failed)?;
    }
    loaded
        .pin(&path)
        .map_err(|source| CgroupError::Pin { path, source })
}

fn attach_one(object: &mut Ebpf, pins: &Path, program: &'static str) -> Result<(), CgroupError> {
    let path = pin(pins, program);
    let loaded = get(object, program)?;
    let failed = |source| CgroupError::Load { program, source };
    if cgroup_link_update::update(&path, loaded.fd().map_err(failed)?)? {
        return Ok(());
    }
    bpffs::remove(&path)?;
    let root = root()?;
    let cgroup = File::open(&root).on_file("open cgroup", &root)?;
    let failed = |source| CgroupError::Attach {
        program,
        path: root.clone(),
        source,
    };
    // Despite its name, `Single` does not exclude other tools' programs: links always coexist.
    let id = loaded.attach(cgroup, CgroupAttachMode::Single).map_err(failed)?;
    let link = loaded.take_link(id).map_err(failed)?;
    let link: FdLink = link
        .try_into()
        .map_err(|source| CgroupError::IntoFdLink { program, source })?;
    // The pin keeps the link alive, so the descriptor can be closed.
    link.pin(&path)
        .map_err(|source| CgroupError::Pin { path, source })?;
    Ok(())
}

fn get<'a>(object: &'a mut Ebpf, program: &'static str) -> Result<&'a mut CgroupSockAddr, CgroupError> {
    let found = object.program_mut(program).ok_or(CgroupError::Missing(program))?;
    found
        .try_into()
        .map_err(|source| CgroupError::Load { program, source })
}

fn pin(pins: &Path, program: &str) -> PathBuf {
    pins.join(format!("link_{program}"))
}

/// Finds the mount point of the root cgroup.
fn root() -> Result<PathBuf, CgroupError> {
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo").map_err(CgroupError::Mounts)?;
    cgroup2_root(&mounts).ok_or(CgroupError::NoMount)
}

/// Whether the root of a cgroup2 file system is mounted. Without it, no programs can be attached to the
/// host's own processes.
pub fn has_root() -> bool {
    root().is_ok()
}

/// The mount point of a cgroup2 file system's root.
fn cgroup2_root(table: &str) -> Option<PathBuf> {
    let mut mounts = skep_common::mount_table::parse(table);
    Some(
        mounts
            .find(|mount| mount.fs_type == "cgroup2" && mount.root == "/")?
            .mount_point,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_of_the_cgroups_is_found() {
        let hybrid = "41 31 0:38 / /sys/fs/cgroup/unified rw,relatime shared:4 - cgroup2 cgroup2 rw";
        assert_eq!(
            cgroup2_root(hybrid),
            Some(PathBuf::from("/sys/fs/cgroup/unified"))
        );
        for other in [
            "32 31 0:29 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu",
            "99 31 0:38 /docker/1 /mnt rw,relatime - cgroup2 cgroup2 rw",
            "22 1 8:1 / / rw - ext4 /dev/sda1 rw",
        ] {
            assert_eq!(cgroup2_root(other), None);
        }
    }
}
