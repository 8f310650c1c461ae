//! Gives the data plane the network namespaces of local tasks, so that it can reply for them without the agent.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skep_common::FileContext;
use skep_ebpf_loader::Datapath;

use crate::NetworkError;
use crate::io::namespace;

/// Adds the missing tasks. `processes` has their process ids, by key. A task on the host's network is left out,
/// because its namespace would outlive it.
///
/// # Errors
/// When a namespace cannot be entered, or the map cannot be written.
pub fn sync(datapath: &mut Datapath, processes: &BTreeMap<u32, i64>) -> Result<(), NetworkError> {
    for (&key, pid) in processes {
        if datapath.has_task(key)? {
            continue;
        }
        let path = PathBuf::from(format!("/proc/{pid}/ns/net"));
        if let Some(file) = open_unless_shared(&path).on_file("open the network namespace", &path)? {
            let added = namespace::run_in(&file, || datapath.add_task(key));
            added.on_file("enter the network namespace", &path)??;
        }
    }
    Ok(())
}

/// Returns `None` for the host's namespace, and if the process has ended.
fn open_unless_shared(path: &Path) -> io::Result<Option<File>> {
    let file = match File::open(path) {
        // The kernel refuses access to a process that it is just removing.
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::ENOENT | libc::ESRCH | libc::EACCES)
            ) =>
        {
            return Ok(None);
        }
        opened => opened?,
    };
    let is_shared = file.metadata()?.ino() == fs::metadata("/proc/thread-self/ns/net")?.ino();
    Ok((!is_shared).then_some(file))
}
