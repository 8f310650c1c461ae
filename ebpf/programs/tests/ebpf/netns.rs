//! Makes the network namespaces of these tests, runs code and commands in them, and removes them at the end.

use std::net::Ipv6Addr;
use std::process::Command;

use nix::sched::{CloneFlags, setns};

/// Runs a command that has to succeed, and returns its standard output.
pub fn command(line: &str) -> String {
    let mut words = line.split_whitespace();
    let output = Command::new(words.next().expect("a program"))
        .args(words)
        .output()
        .expect("start");
    assert!(
        output.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// A network namespace that is removed on drop.
pub struct NetNs {
    pub name: String,
}

impl NetNs {
    pub fn new(name: String) -> Self {
        let space = Self { name };
        command(&format!("ip netns add {}", space.name));
        // The kernel's own neighbour discovery is off, so that the counters count only the test's packets.
        space.run(|| {
            for scope in ["all", "default"] {
                let path = format!("/proc/sys/net/ipv6/conf/{scope}/disable_ipv6");
                if std::fs::exists(&path).is_ok_and(|exists| exists) {
                    std::fs::write(path, "1").expect("switch IPv6 off");
                }
            }
        });
        space.ip("link set lo up");
        space
    }

    pub fn ip(&self, arguments: &str) {
        command(&format!("ip -n {} {arguments}", self.name));
    }

    /// Enables IPv6 on an interface, and adds the address.
    pub fn add_ipv6_address(&self, interface: &str, address: Ipv6Addr) {
        let path = format!("/proc/sys/net/ipv6/conf/{interface}/disable_ipv6");
        self.run(|| std::fs::write(path, "0")).expect("switch IPv6 on");
        self.ip(&format!("address add {address}/64 dev {interface} nodad"));
    }

    /// Runs something on a thread inside the namespace.
    pub fn run<T: Send>(&self, action: impl FnOnce() -> T + Send) -> T {
        let path = format!("/run/netns/{}", self.name);
        std::thread::scope(|scope| {
            let worker = scope.spawn(move || {
                let file = std::fs::File::open(&path).expect("open namespace");
                setns(file, CloneFlags::CLONE_NEWNET).expect("enter namespace (are you root?)");
                action()
            });
            match worker.join() {
                Ok(value) => value,
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }

    /// Moves the calling thread into a namespace permanently.
    pub fn enter(name: &str) {
        let file = std::fs::File::open(format!("/run/netns/{name}")).expect("open namespace");
        setns(file, CloneFlags::CLONE_NEWNET).expect("enter namespace");
    }

    pub fn ifindex(&self, interface: &str) -> u32 {
        let name = std::ffi::CString::new(interface).expect("a name");
        // SAFETY: a valid C string.
        let index = self.run(|| unsafe { libc::if_nametoindex(name.as_ptr()) });
        assert_ne!(index, 0, "{interface} in {}", self.name);
        index
    }
}

impl Drop for NetNs {
    fn drop(&mut self) {
        // Best effort: the test's own outcome must not be hidden by a clean-up that fails.
        let status = Command::new("ip").args(["netns", "del", &self.name]).status();
        if !status.is_ok_and(|status| status.success()) {
            eprintln!("namespace {} is left behind", self.name);
        }
    }
}
