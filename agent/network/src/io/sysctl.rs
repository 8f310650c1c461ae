//! Changes kernel settings under `/proc/sys/net`. Skep's interfaces get `rp_filter`, `send_redirects`,
//! `forwarding`, `disable_ipv6` and `route_localnet`. The node gets `ip_forward` and larger neighbour tables.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use skep_common::{FileContext, FileError};

const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
const IPV4_CONF_DIR: &str = "/proc/sys/net/ipv4/conf";
const IPV6_CONF_DIR: &str = "/proc/sys/net/ipv6/conf";
/// Skep raises the limits of each neighbour table to at least these values. The kernel begins to evict
/// entries at `gc_thresh2` (default 512), and refuses new entries at `gc_thresh3` (default 1,024).
const NEIGHBOUR_TABLE_LIMITS: [(&str, u64); 2] = [("gc_thresh3", 32_768), ("gc_thresh2", 16_384)];

/// Applies the settings for an interface whose packets come from or go to containers.
///
/// # Errors
/// When a setting cannot be written.
pub fn configure_container_facing(interface: &str) -> Result<(), FileError> {
    // Loose reverse-path filtering (2) is needed, because a container on two networks may send through either
    // one. The loose setting overrides a strict setting (1) in `all`, because the kernel uses the larger of
    // the two values.
    write_ipv4(interface, "rp_filter", "2")?;
    write_ipv4(interface, "send_redirects", "0")?;
    write_ipv4(interface, "forwarding", "1")
}

/// Turns IPv6 off for an interface. Does nothing on a kernel without IPv6.
///
/// # Errors
/// When the setting cannot be written.
pub fn disable_ipv6(interface: &str) -> Result<(), FileError> {
    let ipv6 = Path::new(IPV6_CONF_DIR).join(interface).join("disable_ipv6");
    if ipv6.exists() {
        write(ipv6, "1")?;
    }
    Ok(())
}

/// Turns IPv6 on or off for an interface in the calling thread's namespace.
///
/// # Errors
/// When the setting cannot be written.
pub fn set_ipv6(interface: &str, enabled: bool) -> Result<(), FileError> {
    let path = Path::new(IPV6_CONF_DIR).join(interface).join("disable_ipv6");
    write(path, if enabled { "0" } else { "1" })
}

/// Sets whether packets from 127.0.0.0/8 may leave by the interface. Redirected loopback connections need
/// this, because their source address is replaced only after routing.
///
/// # Errors
/// When the setting cannot be written.
pub fn route_localnet(interface: &str, allow: bool) -> Result<(), FileError> {
    write_ipv4(interface, "route_localnet", if allow { "1" } else { "0" })
}

/// Whether the interface has a strict reverse-path filter, which drops a packet if the route to its sender
/// uses another interface.
///
/// # Errors
/// When the setting cannot be read.
pub fn has_strict_rp_filter(interface: &str) -> Result<bool, FileError> {
    let read = |scope: &str| {
        let path = Path::new(IPV4_CONF_DIR).join(scope).join("rp_filter");
        let value = fs::read_to_string(&path).on_file("read", &path)?;
        Ok(value.trim().to_string())
    };
    // The kernel uses the larger of the `all` value and the interface's value. 1 means strict, and 2 means
    // loose.
    Ok(read("all")?.max(read(interface)?) == "1")
}

/// Makes the interface ignore router advertisements. Does nothing on a kernel without IPv6.
///
/// # Errors
/// When the setting cannot be written.
pub fn ignore_router_advertisements(interface: &str) -> Result<(), FileError> {
    let path = Path::new(IPV6_CONF_DIR).join(interface).join("accept_ra");
    if path.exists() {
        write(path, "0")?;
    }
    Ok(())
}

/// Whether the node forwards packets at all.
///
/// # Errors
/// When the setting cannot be read.
pub fn is_forwarding() -> Result<bool, FileError> {
    let value = fs::read_to_string(IP_FORWARD).on_file("read", IP_FORWARD)?;
    Ok(value.trim() == "1")
}

/// Turns on IP forwarding. Call this only after dockerd has installed its rules. If dockerd finds forwarding
/// already on, it does not set the FORWARD policy to DROP.
///
/// # Errors
/// When the setting cannot be written.
pub fn enable_forwarding() -> Result<(), FileError> {
    write(PathBuf::from(IP_FORWARD), "1")
}

/// Whether br_netfilter is loaded, which passes bridged frames through the firewall.
pub fn has_bridge_netfilter() -> bool {
    Path::new("/proc/sys/net/bridge").exists()
}

/// Whether the node forwards IPv6. A kernel without IPv6 does not.
pub fn is_forwarding_ipv6() -> bool {
    has_value(&Path::new(IPV6_CONF_DIR).join("all/forwarding"), "1")
}

/// Returns the sysctl directories of the interfaces that accept router advertisements only while IPv6
/// forwarding is off.
///
/// # Errors
/// When the interfaces cannot be listed.
pub fn autoconfigured_interfaces() -> Result<Vec<PathBuf>, FileError> {
    let root = Path::new(IPV6_CONF_DIR);
    let mut found = Vec::new();
    for entry in fs::read_dir(root).on_file("list", root)? {
        let scope = entry.on_file("list", root)?.path();
        if has_value(&scope.join("accept_ra"), "1") && has_value(&scope.join("forwarding"), "0") {
            found.push(scope);
        }
    }
    Ok(found)
}

/// Raises `accept_ra` from 1 to 2 for [`autoconfigured_interfaces`]. With 1, a host that forwards ignores
/// router advertisements and deletes their routes (Documentation/networking/ip-sysctl.rst).
///
/// # Errors
/// When a setting cannot be written.
pub fn keep_router_advertisements(interfaces: &BTreeSet<PathBuf>) -> Result<(), FileError> {
    let settings = interfaces.iter().map(|scope| scope.join("accept_ra"));
    settings
        .filter(|path| has_value(path, "1"))
        .try_for_each(|path| write(path, "2"))
}

/// Turns on IPv6 forwarding. Call [`keep_router_advertisements`] first.
///
/// # Errors
/// When the setting cannot be written.
pub fn enable_ipv6_forwarding() -> Result<(), FileError> {
    write(Path::new(IPV6_CONF_DIR).join("all/forwarding"), "1")
}

/// Lets the host route IPv6 through a container's interface. The host gets no link-local address there, so it
/// sends no packets of its own on that interface.
///
/// # Errors
/// When a setting cannot be written.
pub fn route_ipv6(interface: &str) -> Result<(), FileError> {
    for (name, value) in [
        ("accept_ra", "0"),
        ("addr_gen_mode", "1"),
        ("forwarding", "1"),
        ("disable_ipv6", "0"),
    ] {
        write(Path::new(IPV6_CONF_DIR).join(interface).join(name), value)?;
    }
    Ok(())
}

/// Raises the limits of the kernel's neighbour tables (ARP and its IPv6 counterpart), but never lowers them.
/// The host and all its containers share these tables, so 35 containers that talk to each other fill a table
/// of the default size.
///
/// # Errors
/// When a limit cannot be read or written.
pub fn enlarge_neighbour_tables() -> Result<(), FileError> {
    let mut families = ["ipv4", "ipv6"].into_iter();
    families.try_for_each(|family| raise_limits(Path::new(&format!("/proc/sys/net/{family}/neigh/default"))))
}

fn raise_limits(dir: &Path) -> Result<(), FileError> {
    for (name, min) in NEIGHBOUR_TABLE_LIMITS {
        let path = dir.join(name);
        match fs::read_to_string(&path) {
            Ok(limit) if limit.trim().parse().is_ok_and(|limit: u64| limit >= min) => {}
            Ok(_) => write(path, &min.to_string())?,
            // The file exists only in the host's initial network namespace. The IPv6 file also needs a kernel
            // with IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).on_file("read", &path),
        }
    }
    Ok(())
}

fn write_ipv4(interface: &str, name: &str, value: &'static str) -> Result<(), FileError> {
    write(Path::new(IPV4_CONF_DIR).join(interface).join(name), value)
}

fn has_value(path: &Path, value: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|current| current.trim() == value)
}

fn write(path: PathBuf, value: &str) -> Result<(), FileError> {
    // The write is skipped if the value is unchanged, because writing takes the kernel's RTNL lock and these
    // settings are checked regularly.
    if has_value(&path, value) {
        return Ok(());
    }
    fs::write(&path, value).on_file(&format!("write {value} to"), &path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_neighbours_are_raised_and_never_lowered() {
        let dir = tempfile::tempdir().unwrap();
        raise_limits(dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let [soft, hard] = ["gc_thresh2", "gc_thresh3"].map(|name| dir.path().join(name));
        fs::write(&soft, "512\n").unwrap();
        fs::write(&hard, "262144\n").unwrap();
        raise_limits(dir.path()).unwrap();
        let limits = [soft, hard].map(|path| fs::read_to_string(path).unwrap());
        assert_eq!(limits, ["16384", "262144\n"]);
    }
}
