//! Identifies the user at the other end of the API socket, in order to record who accessed a container on another node.

use std::fs;

use tokio::net::unix::UCred;

/// `None`: a `skep relay` of an older version is there, which does not say whose connections it passes on.
pub fn uid_of(client: &UCred) -> Option<u32> {
    // A client in a container or another namespace has no process id here (pid_namespaces(7)). The relay always has one.
    let Some(pid) = client.pid().filter(|pid| *pid != 0) else {
        return Some(client.uid());
    };
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let is_relay = command.split(|byte| *byte == 0).nth(1) == Some(b"relay");
    (!is_relay).then(|| client.uid())
}
