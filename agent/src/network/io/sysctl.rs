//! The kernel settings that Skep changes under `/proc/sys/net`: `rp_filter`, `send_redirects`, `forwarding`, `disable_ipv6` and
//! `route_localnet` of its interfaces, and `ip_forward` of the node.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum SysctlError {
    #[error("write {value} to {path}: {source}")]
    Write {
        path: PathBuf,
        value: &'static str,
        source: io::Error,
    },
    #[error("read {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
}

/// Applies the settings for an interface whose packets come from or go to containers.
///
/// # Errors
/// When a setting cannot be written.
pub fn container_facing(interface: &str) -> Result<(), SysctlError> {
    // Loose mode, because a container on two networks may send through either. The kernel takes the larger of `all` and the
    // interface's own value, and 2 (loose) is larger than 1 (strict).
    write_ipv4(interface, "rp_filter", "2")?;
    write_ipv4(interface, "send_redirects", "0")?;
    write_ipv4(interface, "forwarding", "1")?;
    let ipv6 = Path::new("/proc/sys/net/ipv6/conf")
        .join(interface)
        .join("disable_ipv6");
    if ipv6.exists() {
        write(ipv6, "1")?;
    }
    Ok(())
}

/// Sets whether packets from 127.0.0.0/8 may leave by the interface. Some connections to the loopback are redirected, and get another
/// source address only after routing.
///
/// # Errors
/// When the setting cannot be written.
pub fn route_localnet(interface: &str, allow: bool) -> Result<(), SysctlError> {
    write_ipv4(interface, "route_localnet", if allow { "1" } else { "0" })
}

/// Whether the kernel drops packets that come in by the interface if the way back to their sender leads through another one.
///
/// # Errors
/// When the setting cannot be read.
pub fn is_strict(interface: &str) -> Result<bool, SysctlError> {
    let read = |scope: &str| {
        let path = Path::new("/proc/sys/net/ipv4/conf").join(scope).join("rp_filter");
        let value = fs::read_to_string(&path).map_err(|source| SysctlError::Read { path, source })?;
        Ok(value.trim().to_string())
    };
    // The larger of the two values counts: 1 is strict, and 2 is loose.
    Ok(read("all")?.max(read(interface)?) == "1")
}

/// Whether the node forwards packets at all.
///
/// # Errors
/// When the setting cannot be read.
pub fn is_forwarding() -> Result<bool, SysctlError> {
    let path = PathBuf::from("/proc/sys/net/ipv4/ip_forward");
    let value = fs::read_to_string(&path).map_err(|source| SysctlError::Read { path, source })?;
    Ok(value.trim() == "1")
}

/// Makes the node forward packets. Call this only once dockerd has its rules in place, because dockerd sets the FORWARD policy to DROP
/// only if it finds forwarding off.
///
/// # Errors
/// When the setting cannot be written.
pub fn forward() -> Result<(), SysctlError> {
    write(PathBuf::from("/proc/sys/net/ipv4/ip_forward"), "1")
}

fn write_ipv4(interface: &str, name: &str, value: &'static str) -> Result<(), SysctlError> {
    write(
        Path::new("/proc/sys/net/ipv4/conf").join(interface).join(name),
        value,
    )
}

fn write(path: PathBuf, value: &'static str) -> Result<(), SysctlError> {
    fs::write(&path, value).map_err(|source| SysctlError::Write { path, value, source })
}
