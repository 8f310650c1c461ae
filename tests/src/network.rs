//! Sets up the addresses and the switch of a test cluster, and injects faults. It can pull a cable, separate
//! two nodes, or drop packets with a foreign source address.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::command;
use crate::namespaces::Namespaces;

/// The segment is 192.168.50.0/24. Nodes start at .1, and other members at .250. The range from .100 to .249
/// is free for floating IPs.
pub const CLIENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 250);
const PREFIX: u8 = 24;

/// The router between client and nodes, see [`crate::router`].
pub const ROUTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 253);

/// The ARP watcher. See [`crate::arp_watcher`].
pub const WATCHER_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 252);

/// An address that represents the internet. The client has it, and nodes reach it by their default route.
pub const OUTSIDE_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// The interface index of a member's port is this plus the last byte of the member's address.
/// `ebpf/programs/src/bin/bench_switch.rs` relies on that, and on the members' MAC addresses.
const PORT_INDEX_BASE: u32 = 1000;

const ETHTOOL_TIMEOUT: Duration = Duration::from_secs(10);

/// Address of node `number`, from 1 on.
pub fn node_address(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, 50, u8::try_from(number).unwrap_or(u8::MAX))
}

/// Runs lines of `ip -batch` in the network namespace.
pub fn configure(space: &Namespaces, lines: &[String]) -> Result<()> {
    let mut child = Command::new("nsenter")
        .arg(format!("--net={}", space.netns()))
        .args(["ip", "-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("start nsenter ip")?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all((lines.join("\n") + "\n").as_bytes())?;
    }
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!(
            "ip in {}: {}",
            space.name(),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}

/// Creates the switch's bridge.
pub fn create_bridge(switch: &Namespaces) -> Result<()> {
    let lines = [
        "link add br0 type bridge forward_delay 0 mcast_snooping 0",
        "link set br0 up",
        "link set lo up",
    ];
    configure(switch, &lines.map(String::from))?;
    disable_bridge_netfilter(switch)
}

/// A real switch passes no frames through a firewall. Linux bridges do where Docker runs, which costs more
/// than everything else between two nodes.
fn disable_bridge_netfilter(switch: &Namespaces) -> Result<()> {
    let off =
        "cd /proc/sys/net/bridge 2>/dev/null || exit 0; for name in bridge-nf-call-*; do echo 0 >$name; done";
    let output = switch.command("sh").args(["-ec", off]).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "firewall of the switch: {stderr}");
    Ok(())
}

/// Plugs a member in: `eth0` inside, a port named after it on the switch.
pub fn plug_in(switch: &Namespaces, member: &Namespaces, address: Ipv4Addr) -> Result<()> {
    let port = member.name();
    let pid = member.init().pid;
    // A machine keeps its MAC address across a power cycle.
    let mac = format!("52:54:00:00:32:{:02x}", address.octets()[3]);
    let index = PORT_INDEX_BASE + u32::from(address.octets()[3]);
    configure(
        switch,
        &[
            format!("link add {port} index {index} type veth peer name eth0 address {mac} netns {pid}"),
            format!("link set {port} master br0 up"),
        ],
    )?;
    let mut lines = vec![
        "link set lo up".to_string(),
        format!("address add {address}/{PREFIX} dev eth0"),
        "link set eth0 up".to_string(),
    ];
    if address == CLIENT_ADDRESS {
        lines.push(format!("address add {OUTSIDE_ADDRESS}/32 dev lo"));
    } else {
        lines.push(format!("route add default via {CLIENT_ADDRESS}"));
    }
    configure(member, &lines)
}

/// Sets the member's port down the moment its first process, which holds the named pipe `line`, dies.
pub fn unplug_on_death(switch: &Namespaces, testbox: &Path, member: &str, line: &Path) -> Result<()> {
    // The process must not inherit the harness's output, because a reader of that output would wait for this
    // process, too.
    let errors = line.with_extension("errors");
    let log = File::create(&errors).with_context(|| format!("write {}", errors.display()))?;
    // The process gets top priority, so that the port is down before the dying node's processes send their
    // last packets. With `CONFIG_RT_GROUP_SCHED`, most cgroups allow no real-time process.
    let script = r#"chrt --fifo --pid 50 $$ 2>/dev/null || set -- nice -n -20 "$@"; exec "$@""#;
    let mut child = switch
        .command("sh")
        .args(["-c", script, "sh"])
        .arg(testbox)
        .args(["cable", "--port", member, "--line"])
        .arg(line)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log)
        // The process gets its own group, because it outlives a harness that keeps its cluster. The harness
        // handles Ctrl-C.
        .process_group(0)
        .spawn()
        .context("start the cable")?;
    let mut ready = String::new();
    if let Some(stdout) = child.stdout.take() {
        BufReader::new(stdout).read_line(&mut ready)?;
    }
    if ready.trim() != "ready" {
        let output = fs::read_to_string(&errors).unwrap_or_default();
        bail!("cable of {member}: {}: {}", child.wait()?, output.trim());
    }
    // It ends with the node, or with the switch.
    std::thread::spawn(move || child.wait());
    Ok(())
}

/// Sets the member's switch port up or down, as pulling its cable does.
pub fn set_port(switch: &Namespaces, member: &str, up: bool) -> Result<()> {
    configure(
        switch,
        &[format!("link set {member} {}", if up { "up" } else { "down" })],
    )
}

/// Takes the member's port out of the switch, or puts it back: nothing gets through, but the member's
/// interface still has its carrier.
pub fn set_bridged(switch: &Namespaces, member: &str, bridged: bool) -> Result<()> {
    let to = if bridged { "master br0" } else { "nomaster" };
    configure(switch, &[format!("link set {member} {to}")])
}

/// With `cut`, the member's NIC segments what it sends and merges what it receives, like a real NIC without
/// segmentation offload. Otherwise it passes GSO packets, which are never segmented here.
pub fn force_segmentation(switch: &Namespaces, member: &Namespaces, cut: bool) -> Result<()> {
    let (bundles, join) = if cut { ("off", "on") } else { ("on", "off") };
    // A veth merges only packets that its peer could not have sent as one GSO packet (drivers/net/veth.c,
    // veth_skb_is_eligible_for_gro).
    let nic = ["eth0", "tso", bundles, "gro", join];
    let port = [member.name(), "tso", bundles];
    for (space, options) in [(member, &nic[..]), (switch, &port[..])] {
        let mut ethtool = Command::new("nsenter");
        ethtool
            .arg(format!("--net={}", space.netns()))
            .args(["ethtool", "--features"])
            .args(options);
        command::run(&mut ethtool, ETHTOOL_TIMEOUT)?.ok()?;
    }
    Ok(())
}

/// Isolated members reach all other members, but not each other.
pub fn set_isolated(switch: &Namespaces, member: &str, isolated: bool) -> Result<()> {
    let word = if isolated { "on" } else { "off" };
    configure(
        switch,
        &[format!("link set {member} type bridge_slave isolated {word}")],
    )
}

/// Turns source filtering on or off. With it, the switch drops the member's packets that have a foreign
/// source address, as clouds do.
pub fn set_source_filter(switch: &Namespaces, member: &str, address: Ipv4Addr, strict: bool) -> Result<()> {
    let table = format!("strict_{member}");
    let rules = if strict {
        format!(
            "table bridge {table} {{ chain forward {{ type filter hook forward priority 0; iifname \"{member}\" ip saddr != {address} drop; }}; }}"
        )
    } else {
        format!("delete table bridge {table}")
    };
    let output = switch.command("nft").arg(&rules).output().context("start nft")?;
    if !output.status.success() {
        bail!("nft {rules}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Removes the member's veth permanently, as its death does. A dead member's network namespace may have
/// removed the veth already.
pub fn unplug(switch: &Namespaces, member: &str) -> Result<()> {
    match configure(switch, &[format!("link delete {member}")]) {
        Err(_) if !is_plugged_in(switch, member)? => Ok(()),
        result => result,
    }
}

fn is_plugged_in(switch: &Namespaces, member: &str) -> Result<bool> {
    let status = Command::new("nsenter")
        .arg(format!("--net={}", switch.netns()))
        .args(["ip", "link", "show", "dev", member])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    Ok(status.context("start nsenter ip")?.success())
}
