//! Runs unit tests in a network namespace of their own. They need root.

use std::process::Command;

use nix::sched::{CloneFlags, unshare};

/// Prepares a new network namespace with a shell script, and runs `test` in it. `lo` is up.
pub fn run<T: Send>(script: &str, test: impl FnOnce() -> T + Send) -> T {
    let inside = || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let script = format!("ip link set lo up\n{script}");
        let output = Command::new("sh").args(["-ec", &script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        test()
    };
    std::thread::scope(|scope| scope.spawn(inside).join().unwrap())
}
