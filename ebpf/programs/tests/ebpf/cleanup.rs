//! Cleans up after a killed test run: removes its namespaces and its mounts with pinned eBPF objects.

use std::path::Path;
use std::process::Command;
use std::sync::Once;

/// Names contain the id of the process that created them: `skep-ebpf-PID-...`.
pub const PREFIX: &str = "skep-ebpf-";

/// Removes what dead processes have left. Runs once in each process.
pub fn sweep() {
    static SWEEP: Once = Once::new();
    SWEEP.call_once(|| {
        // nextest starts several processes at once.
        let lock = std::fs::File::open("/run").expect("open /run");
        lock.lock().expect("lock /run");
        for name in orphaned_entries("/run/netns") {
            println!("removing namespace {name} of a dead run");
            let removed = Command::new("ip").args(["netns", "del", &name]).status();
            assert!(removed.is_ok_and(|status| status.success()), "{name} stays");
        }
        for name in orphaned_entries("/run") {
            println!("removing /run/{name} of a dead run");
            let path = Path::new("/run").join(name);
            // The process may have died before the mount, or after the unmount.
            let unmounted = nix::mount::umount(&path);
            std::fs::remove_dir(&path).unwrap_or_else(|error| panic!("{path:?}: {error}, {unmounted:?}"));
        }
    });
}

fn orphaned_entries(directory: &str) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let is_dead = |name: &String| {
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists())
    };
    // A process may have cleaned up and ended since the directory was read.
    let remains = |name: &String| Path::new(directory).join(name).exists();
    names.filter(is_dead).filter(remains).collect()
}
