//! Attaches eBPF programs to network interfaces with tcx links, which are pinned and so outlive the agent. See `clsact.rs` for kernels
//! without tcx. See `datapath/places.rs` for which interface gets which program.

use std::io;
use std::path::Path;

use aya::Ebpf;
use aya::programs::links::{FdLink, LinkError, PinnedLink};
use aya::programs::tc::{SchedClassifierLink, TcAttachOptions};
use aya::programs::{LinkOrder, ProgramError, TcAttachType};
use aya::sys::SyscallError;

use crate::io::place::{AttachError, Hook, Place, Placed};
use crate::io::{bpffs, clsact, device, object};

/// Places that have a pinned link or a noted filter. Interfaces may be gone.
pub fn placed(pins: &Path) -> Result<Vec<Placed>, AttachError> {
    Ok(bpffs::list(pins)?
        .iter()
        .filter_map(|name| Placed::parse(name))
        .collect())
}

/// Puts the program in its place: where an older one of ours is if there is a living one, else first in order.
pub fn attach(object: &mut Ebpf, pins: &Path, placed: Placed) -> Result<(), AttachError> {
    let place = placed.place;
    if placed.hook == Hook::Clsact {
        return clsact::attach(object, pins, placed);
    }
    let path = placed.path(pins);
    if replace_link(object, &path, place)? {
        return Ok(());
    }
    bpffs::remove(&path)?;
    let interface = device::name(place.ifindex)?;
    let program = object::get(object, place.program)?;
    let failed = |source| AttachError::Attach {
        program: place.program.name(),
        interface: interface.as_str().into(),
        source,
    };
    let options = TcAttachOptions::TcxOrder(LinkOrder::first());
    let id = program
        .attach_with_options(&interface, TcAttachType::Ingress, options)
        .map_err(failed)?;
    let link = program.take_link(id).map_err(failed)?;
    let link: FdLink = link.try_into().map_err(|source| AttachError::Keep {
        program: place.program.name(),
        ifindex: place.ifindex,
        source,
    })?;
    // The pin holds the link; ours may be closed.
    drop(
        link.pin(&path)
            .map_err(|source| AttachError::Pin { path, source })?,
    );
    Ok(())
}

/// Puts the program where an older one of ours is. `false`: there is none any more; an interface may be gone, and its
/// number may belong to another one by now, which is not touched.
pub fn replace(object: &mut Ebpf, pins: &Path, placed: Placed) -> Result<bool, AttachError> {
    match placed.hook {
        Hook::Tcx => replace_link(object, &placed.path(pins), placed.place),
        Hook::Clsact => clsact::replace(object, pins, placed.place),
    }
}

/// `false`: there is no pinned link, or its interface is gone (the kernel answers ENOLINK).
fn replace_link(object: &mut Ebpf, path: &Path, place: Place) -> Result<bool, AttachError> {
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
    let keep = |source| AttachError::Keep {
        program: place.program.name(),
        ifindex: place.ifindex,
        source,
    };
    let link: SchedClassifierLink = FdLink::from(pinned).try_into().map_err(keep)?;
    let program = object::get(object, place.program)?;
    let failed = |source| AttachError::Attach {
        program: place.program.name(),
        interface: place.ifindex.to_string().into(),
        source,
    };
    match program.attach_to_link(link) {
        Ok(id) => {
            // Out of aya's hands, so that dropping the object detaches nothing. The pin stays.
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

/// Takes the program from its place; an interface that is gone is fine.
pub fn detach(pins: &Path, placed: Placed) -> Result<(), AttachError> {
    match placed.hook {
        Hook::Tcx => Ok(bpffs::remove(&placed.path(pins))?),
        Hook::Clsact => clsact::detach(pins, placed),
    }
}

/// Removes a whole directory of pins, and what hangs by them. Goes on after failures and returns them.
pub fn sweep(pins: &Path) -> Vec<AttachError> {
    let placed = match placed(pins) {
        Ok(placed) => placed,
        Err(error) => return vec![error],
    };
    let mut errors: Vec<AttachError> = placed
        .into_iter()
        .filter_map(|placed| detach(pins, placed).err())
        .collect();
    errors.extend(bpffs::clear(pins).into_iter().map(AttachError::from));
    errors
}
