//! Checks changes that an administrator makes to the network of a running node: IPsec, a VLAN and a bond.

use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};

use super::services::{PLAIN_NAME, readable_frames};
use super::testbed::{PEER_PORT, Testbed, eventually};
use crate::vagrant::guest::{Guest, on_all};

/// A key of 16 bytes and a salt of 4 (RFC 4106).
const IPSEC_KEY: &str = "0x000102030405060708090a0b0c0d0e0f10111213";
const VLAN_SERVER: Ipv4Addr = Ipv4Addr::new(192, 168, 57, 1);
const VLAN_CLIENT: Ipv4Addr = Ipv4Addr::new(192, 168, 57, 2);

/// Encrypts all traffic between the machines with ESP in transport mode. The plain network must then work, and
/// must not bypass the policies.
pub fn ipsec(testbed: &Testbed) -> Result<()> {
    // All states come first, so that no machine gets a packet that it cannot decrypt.
    for_each_direction(testbed, |from, to, _| {
        let spi = u32::from_be_bytes([0, 1, from.octets()[3], to.octets()[3]]);
        format!("state add src {from} dst {to} proto esp spi {spi} aead rfc4106(gcm(aes)) {IPSEC_KEY} 128")
    })?;
    for_each_direction(testbed, |from, to, direction| {
        // An optional inbound template accepts clear text, which a machine sends until it has its policies.
        let level = if direction == "in" { "use" } else { "required" };
        format!("policy add src {from} dst {to} dir {direction} tmpl proto esp level {level}")
    })?;
    eventually("the plain network inside ESP", || {
        let readable = readable_frames(testbed, PLAIN_NAME)?;
        ensure!(readable == 0, "{readable} frames bypassed IPsec");
        Ok(())
    })?;
    testbed
        .guests
        .iter()
        .try_for_each(|guest| testbed.check_mesh_at(guest.address))?;
    on_all(testbed.guests, |guest| guest.sh("ip xfrm policy flush"))?;
    on_all(testbed.guests, |guest| guest.sh("ip xfrm state flush"))?;
    eventually("the plain network", || testbed.check_overlay(PLAIN_NAME))
}

/// Runs one `ip xfrm` command on each machine for each other machine, in both directions. `arguments` gets the
/// source, the destination, and `in` or `out`.
fn for_each_direction(
    testbed: &Testbed,
    arguments: impl Fn(Ipv4Addr, Ipv4Addr, &str) -> String + Sync,
) -> Result<()> {
    on_all(testbed.guests, |guest| {
        let mut batch = String::new();
        for other in testbed.guests.iter().filter(|other| other.name != guest.name) {
            batch += &format!("xfrm {}\n", arguments(other.address, guest.address, "in"));
            batch += &format!("xfrm {}\n", arguments(guest.address, other.address, "out"));
        }
        guest.sh(&format!("echo '{batch}' | ip -batch -"))
    })?;
    Ok(())
}

/// Gives the first machine a VLAN interface. The client is a network namespace in the last machine, because
/// the host's kernel may have no VLANs.
pub fn vlan(testbed: &Testbed) -> Result<()> {
    let (first, last) = (testbed.first(), testbed.last());
    first.sh(&format!(
        "ip link add link eth1 name vlan57 up type vlan id 57
         ip address add {VLAN_SERVER}/24 dev vlan57"
    ))?;
    last.sh(&format!(
        "ip netns add client
         ip link add link eth1 name vlan57 netns client type vlan id 57
         ip -n client address add {VLAN_CLIENT}/24 dev vlan57
         ip -n client link set vlan57 up"
    ))?;
    let arguments = testbed.get_arguments(&format!("http://{VLAN_SERVER}:{PEER_PORT}/"));
    eventually("the mesh in the VLAN", || {
        let output = last.exec(&[
            "sh",
            "-c",
            &format!("ip netns exec client skep-testbox {arguments}"),
        ])?;
        testbed.ensure_all_tasks_respond(&output, Some(VLAN_CLIENT))
    })?;
    last.sh("ip -n client link delete vlan57; ip netns delete client")?;
    first.sh("ip link delete vlan57").map(drop)
}

/// Moves the first machine's address to a bond of `eth1` and a new interface. Then pulls the cable of `eth1`.
pub fn bond(testbed: &Testbed) -> Result<()> {
    let (host, first) = (testbed.host, testbed.first());
    let mac = first.sh("cat /sys/class/net/eth1/address")?;
    let interfaces = host.virsh(&["domiflist", &first.name])?;
    // The columns are the interface, its type, its network, its model and its MAC address.
    let row = interfaces.lines().find(|line| line.contains(&mac));
    let network = row.and_then(|row| row.split_whitespace().nth(2));
    let network = network.with_context(|| format!("no interface has {mac}: {interfaces}"))?;
    host.virsh(&[
        "attach-interface",
        &first.name,
        "network",
        network,
        "--model",
        "virtio",
    ])?;
    eventually("the new interface", || first.sh("ip link show eth2"))?;
    first.sh(&format!(
        "ip link add bond0 type bond mode active-backup miimon 100
         ip address flush dev eth1
         ip link set eth1 down
         ip link set eth1 master bond0
         ip link set eth2 master bond0
         ip address add {}/24 dev bond0
         ip link set bond0 up",
        first.address
    ))?;
    check_through(testbed, first, "eth1")?;
    host.virsh(&["domif-setlink", &first.name, &mac, "down"])?;
    check_through(testbed, first, "eth2")?;
    // With `--keep`, the machine needs `eth1` after a reboot, which removes the bond.
    host.virsh(&["domif-setlink", &first.name, &mac, "up"]).map(drop)
}

/// Waits until `interface` is the active one of the bond, and the mesh and the overlay work through it.
fn check_through(testbed: &Testbed, guest: &Guest, interface: &str) -> Result<()> {
    eventually(&format!("the bond to use {interface}"), || {
        let active = guest.sh("cat /sys/class/net/bond0/bonding/active_slave")?;
        ensure!(active == interface, "it uses {active}");
        Ok(())
    })?;
    testbed.wait_for_mesh()?;
    eventually("the plain network", || testbed.check_overlay(PLAIN_NAME))
}
