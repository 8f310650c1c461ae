//! Attaches eBPF programs to network interfaces on kernels without tcx (before 6.6), as filters of a clsact
//! qdisc. `tc filter show` lists them. See `attach.rs` for newer kernels.
//!
//! The filters outlive the agent because it does not detach them. A filter cannot be pinned, so an empty
//! directory beside the pinned maps records each filter.

use std::path::Path;

use aya::Ebpf;
use aya::programs::ProgramError;
use aya::programs::links::Link;
use aya::programs::tc::{NlOptions, SchedClassifierLink, TcAttach, TcError, TcHandle, qdisc_add_clsact};

use crate::io::attach_point::{AttachError, AttachPoint, Attachment};
use crate::io::device::{self, DeviceError};
use crate::io::{bpffs, program_loader};

const PRIORITY: u16 = 1;

/// Returns the tc handle of Skep's filter: `0x736b65` ("ske") followed by one byte for the map layout's
/// version. Filters of two layouts can thus coexist during an upgrade, and the kernel runs the newer filter
/// first. The handle is high because other tools number their handles from 1, and an equal handle would
/// replace their filter.
fn handle(pins: &Path) -> TcHandle {
    let last = bpffs::version(pins).map_or(0, |layout| (layout & 0xff) as u16);
    TcHandle::new(0x736b, 0x6500 | last)
}

/// Attaches the program. An existing filter of this layout is replaced atomically.
pub fn attach(object: &mut Ebpf, pins: &Path, attachment: Attachment) -> Result<(), AttachError> {
    let point = attachment.point;
    let interface = device::name(point.ifindex)?;
    let failed = |source| AttachError::Attach {
        program: point.program.name(),
        interface: interface.as_str().into(),
        source,
    };
    match qdisc_add_clsact(point.ifindex) {
        Ok(()) => {}
        Err(TcError::NetlinkError(error)) if error.raw_os_error() == Some(libc::EEXIST) => {}
        Err(error) => return Err(failed(error.into())),
    }
    if !replace(object, pins, point)? {
        let program = program_loader::get(object, point.program)?;
        let options = NlOptions {
            priority: PRIORITY,
            handle: handle(pins),
            classid: None,
        };
        let parent = point.program.direction().into();
        let attached = program.attach(point.ifindex, TcAttach::Netlink { parent, options });
        keep_attached(attached.and_then(|id| program.take_link(id)).map_err(failed)?);
    }
    Ok(bpffs::prepare(&attachment.path(pins))?)
}

/// Replaces the filter's program. Returns `false` if the interface or the filter no longer exists.
pub fn replace(object: &mut Ebpf, pins: &Path, point: AttachPoint) -> Result<bool, AttachError> {
    let Some(interface) = interface_name(point)? else {
        return Ok(false);
    };
    let program = program_loader::get(object, point.program)?;
    let replaced = filter(pins, point)
        .and_then(|filter| program.attach_to_link(filter))
        .and_then(|id| program.take_link(id));
    match replaced {
        Ok(link) => keep_attached(link),
        Err(error) if is_gone(&error) => return Ok(false),
        Err(source) => {
            return Err(AttachError::Attach {
                program: point.program.name(),
                interface: interface.into(),
                source,
            });
        }
    }
    Ok(true)
}

/// Detaches the program. A missing interface or filter is not an error.
pub fn detach(pins: &Path, attachment: Attachment) -> Result<(), AttachError> {
    let point = attachment.point;
    if let Some(interface) = interface_name(point)?
        && let Err(source) = filter(pins, point).and_then(Link::detach)
        && !is_gone(&source)
    {
        return Err(AttachError::Detach {
            program: point.program.name(),
            interface: interface.into(),
            source,
        });
    }
    bpffs::remove_directory(&attachment.path(pins))?;
    Ok(())
}

/// Returns the name of the interface, or `None` if the interface is gone.
fn interface_name(point: AttachPoint) -> Result<Option<String>, AttachError> {
    match device::name(point.ifindex) {
        Ok(name) => Ok(Some(name)),
        Err(DeviceError::Name { source, .. }) if source.raw_os_error() == Some(libc::ENXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Leaks the link, because aya detaches a filter when its link is dropped.
fn keep_attached(link: SchedClassifierLink) {
    std::mem::forget(link);
}

/// Whether the error means that the filter (ENOENT), the clsact qdisc (EINVAL) or the interface (ENODEV) does
/// not exist.
fn is_gone(error: &ProgramError) -> bool {
    let number = match error {
        ProgramError::NetlinkError(error) | ProgramError::TcError(TcError::NetlinkError(error)) => {
            error.raw_os_error()
        }
        ProgramError::TcError(TcError::IoError(error)) => error.raw_os_error(),
        _ => None,
    };
    matches!(number, Some(libc::ENOENT | libc::EINVAL | libc::ENODEV))
}

fn filter(pins: &Path, point: AttachPoint) -> Result<SchedClassifierLink, ProgramError> {
    SchedClassifierLink::attached(
        point.ifindex,
        point.program.direction().into(),
        PRIORITY,
        handle(pins),
        None,
    )
    .map_err(|error| TcError::IoError(error).into())
}
