//! Attaches eBPF programs to network interfaces with tcx links, which are pinned and so outlive the agent.
//! See `clsact.rs` for kernels without tcx. See `datapath/attachments.rs` for which interface gets which
//! program.

use std::io;
use std::path::Path;

use aya::Ebpf;
use aya::programs::links::{FdLink, LinkError, PinnedLink};
use aya::programs::tc::{SchedClassifierLink, TcAttach};
use aya::programs::{LinkOrder, ProgramError};
use aya::sys::SyscallError;

use crate::io::attach_point::{AttachError, AttachPoint, Attachment, Hook};
use crate::io::{bpffs, clsact, device, program_loader};

/// Lists the pinned links and recorded filters. Their interfaces may no longer exist.
pub fn attachments(pins: &Path) -> Result<Vec<Attachment>, AttachError> {
    Ok(bpffs::list(pins)?
        .iter()
        .filter_map(|name| Attachment::parse(name))
        .collect())
}

/// Replaces Skep's program on the interface, or attaches the program in front of all others.
pub fn attach(object: &mut Ebpf, pins: &Path, attachment: Attachment) -> Result<(), AttachError> {
    let point = attachment.point;
    if attachment.hook == Hook::Clsact {
        return clsact::attach(object, pins, attachment);
    }
    let path = attachment.path(pins);
    if replace_link(object, &path, point)? {
        return Ok(());
    }
    bpffs::remove(&path)?;
    let interface = device::name(point.ifindex)?;
    let program = program_loader::get(object, point.program)?;
    let failed = |source| AttachError::Attach {
        program: point.program.name(),
        interface: interface.as_str().into(),
        source,
    };
    let options = TcAttach::Tcx {
        attach_type: point.program.direction(),
        order: LinkOrder::first(),
    };
    let id = program.attach(point.ifindex, options).map_err(failed)?;
    let link = program.take_link(id).map_err(failed)?;
    let link: FdLink = link.try_into().map_err(|source| AttachError::IntoFdLink {
        program: point.program.name(),
        ifindex: point.ifindex,
        source,
    })?;
    // The pin keeps the link alive, so the descriptor can be closed.
    link.pin(&path)
        .map_err(|source| AttachError::Pin { path, source })?;
    Ok(())
}

/// Replaces an attached program. Returns `false` if the attachment no longer exists. If the interface was
/// re-created with the same index, nothing is attached to the new interface.
pub fn replace(object: &mut Ebpf, pins: &Path, attachment: Attachment) -> Result<bool, AttachError> {
    match attachment.hook {
        Hook::Tcx => replace_link(object, &attachment.path(pins), attachment.point),
        Hook::Clsact => clsact::replace(object, pins, attachment.point),
    }
}

/// Replaces the program of a pinned link. Returns `false` if there is no pinned link, or if its interface is
/// gone (the kernel returns ENOLINK).
fn replace_link(object: &mut Ebpf, path: &Path, point: AttachPoint) -> Result<bool, AttachError> {
    let pinned = match PinnedLink::from_pin(path) {
        Ok(pinned) => pinned,
        Err(LinkError::SyscallError(SyscallError { io_error, .. }))
            if io_error.kind() == io::ErrorKind::NotFound =>
        {
            return Ok(false);
        }
        Err(source) => {
            return Err(AttachError::Open {
                path: path.to_path_buf(),
                source,
            });
        }
    };
    let keep = |source| AttachError::IntoFdLink {
        program: point.program.name(),
        ifindex: point.ifindex,
        source,
    };
    let link: SchedClassifierLink = FdLink::from(pinned).try_into().map_err(keep)?;
    let program = program_loader::get(object, point.program)?;
    let failed = |source| AttachError::Attach {
        program: point.program.name(),
        interface: point.ifindex.to_string().into(),
        source,
    };
    match program.attach_to_link(link) {
        Ok(id) => {
            // Take the link from aya, so that dropping the object does not detach it.
            drop(program.take_link(id).map_err(failed)?);
            Ok(true)
        }
        Err(ProgramError::SyscallError(SyscallError { io_error, .. }))
            if io_error.raw_os_error() == Some(libc::ENOLINK) =>
        {
            Ok(false)
        }
        Err(source) => Err(failed(source)),
    }
}

/// Detaches the program. A missing interface is not an error.
pub fn detach(pins: &Path, attachment: Attachment) -> Result<(), AttachError> {
    match attachment.hook {
        Hook::Tcx => Ok(bpffs::remove(&attachment.path(pins))?),
        Hook::Clsact => clsact::detach(pins, attachment),
    }
}

/// Detaches the programs of a pin directory, and removes it. Continues after errors and returns them.
pub fn sweep(pins: &Path) -> Vec<AttachError> {
    let attachments = match attachments(pins) {
        Ok(attachments) => attachments,
        Err(error) => return vec![error],
    };
    let mut errors: Vec<AttachError> = attachments
        .into_iter()
        .filter_map(|attachment| detach(pins, attachment).err())
        .collect();
    errors.extend(bpffs::clear(pins).into_iter().map(AttachError::from));
    errors
}
