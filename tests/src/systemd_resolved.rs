//! Runs the real systemd-resolved on a node. It is unpacked into `target/resolved`, because installing its
//! package would replace the machine's `/etc/resolv.conf`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::client::Background;
use crate::{Node, debian_testing, target_dir};

/// Starts the server in the tree `$1`, with the configuration `$2` and the hosts file `$3`. It changes no file
/// in the tree, so several nodes can run it.
const START: &str = r#"cd "$1"
    mount -t tmpfs none run; mount -t tmpfs none etc; mkdir run/systemd etc/systemd
    mount --rbind /proc proc; mount --rbind /dev dev
    echo systemd-resolve:x:991:991::/:/bin/false >etc/passwd
    printf '[Resolve]\nLLMNR=no\nMulticastDNS=no\nFallbackDNS=\n%s\n' "$2" >etc/systemd/resolved.conf
    echo "$3" >etc/hosts
    SYSTEMD_LOG_LEVEL=warning exec chroot . /usr/lib/systemd/systemd-resolved"#;

fn marker() -> PathBuf {
    target_dir().join("resolved/complete")
}

fn tree() -> PathBuf {
    target_dir().join("resolved/tree")
}

pub fn is_installed() -> bool {
    marker().exists()
}

pub fn install() -> Result<()> {
    debian_testing::unpack(
        &["systemd-resolved"],
        &debian_testing::host_architecture()?,
        &tree(),
    )?;
    fs::write(marker(), "").with_context(|| format!("write {}", marker().display()))
}

/// Starts the server with these lines of `resolved.conf` and of `/etc/hosts`. Dropping the result kills it.
pub fn start(node: &Node, settings: &str, hosts: &str) -> Result<Background> {
    ensure!(
        is_installed(),
        "systemd-resolved is missing: run `cargo xtask setup`"
    );
    let tree = tree().display().to_string();
    node.start_program(&[
        "unshare", "--mount", "sh", "-ec", START, "sh", &tree, settings, hosts,
    ])
}
