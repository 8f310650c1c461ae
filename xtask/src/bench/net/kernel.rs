//! Detects the optional kernel features that `bench net` uses, and describes what it measures with and
//! without them.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;
use skep_tests::{command, ipvs};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Adds a security association with the cipher of Swarm's encrypted networks.
const ADD_ESP_STATE: &str = "xfrm state add src 192.0.2.1 dst 192.0.2.2 proto esp spi 256 \
                             aead rfc4106(gcm(aes)) 0x0123456789012345678901234567890123456789 64";

/// The running kernel.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Kernel {
    pub release: String,
    pub has_ipvs: bool,
    pub has_esp: bool,
    pub has_wireguard: bool,
}

impl Kernel {
    pub fn with_all_features() -> Self {
        Self {
            release: String::new(),
            has_ipvs: true,
            has_esp: true,
            has_wireguard: true,
        }
    }

    pub fn detect() -> Result<Self> {
        let release =
            fs::read_to_string("/proc/sys/kernel/osrelease").context("read the kernel's release")?;
        Ok(Self {
            release: release.trim().to_string(),
            has_ipvs: ipvs::is_supported()?,
            has_esp: accepts(ADD_ESP_STATE)?,
            has_wireguard: accepts("link add wg0 type wireguard")?,
        })
    }

    /// Returns the paragraph of the report that says which implementations the benchmark uses.
    pub fn describe(&self) -> String {
        let ipvs = match self.has_ipvs {
            true => "IPVS: Swarm's routing mesh and virtual IPs are the real ones.",
            false => "No IPVS: Swarm's mesh is an imitation with DNAT, and its virtual IPs are left out.",
        };
        let esp = match self.has_esp {
            true => "ESP: Swarm's encrypted networks use IPsec.",
            false => "No ESP: Swarm's encrypted networks are left out.",
        };
        let wireguard = match self.has_wireguard {
            true => "WireGuard: Skep's encrypted networks use the kernel's.",
            false => "No WireGuard: Skep's encrypted networks use `skep tunnel` in user space.",
        };
        format!(
            "The kernel is Linux {}.\n- {ipvs}\n- {esp}\n- {wireguard}",
            self.release
        )
    }
}

/// Whether `ip` succeeds with these arguments in a new network namespace.
fn accepts(arguments: &str) -> Result<bool> {
    let mut ip = Command::new("unshare");
    ip.args(["--net", "ip"]).args(arguments.split_whitespace());
    Ok(command::run(&mut ip, TIMEOUT)?.success())
}
