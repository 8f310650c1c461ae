//! Models the offloads of real NICs on the veth pairs between a switch and its members.

use std::time::Duration;

use anyhow::Result;
use skep_tests::command;
use skep_tests::namespaces::Namespaces;
use skep_tests::network::force_segmentation;

use crate::build_ebpf;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A NIC that lacks an offload. A plain veth has all of them, and never segments a packet.
#[derive(Clone, Copy)]
pub enum Nic {
    /// The sender segments all packets in software, and the receiver merges them.
    WithoutTso,
    /// The same for tunnel packets only. This is the usual virtio NIC of a rented server.
    WithoutTunnelTso,
}

impl Nic {
    /// Gives a member this NIC if `is_on`, and its plain veth again otherwise.
    pub fn set(self, switch: &Namespaces, member: &Namespaces, is_on: bool) -> Result<()> {
        match self {
            Self::WithoutTso => force_segmentation(switch, member, is_on),
            Self::WithoutTunnelTso => segment_tunnels(switch, member, is_on),
        }
    }
}

/// A veth merges packets only if its peer has no TSO (drivers/net/veth.c, veth_skb_is_eligible_for_gro). Such
/// a port would also segment plain TCP, so `ebpf/programs/src/bin/bench_switch.rs` bypasses it for those
/// packets.
fn segment_tunnels(switch: &Namespaces, member: &Namespaces, is_on: bool) -> Result<()> {
    let (offload, gro) = if is_on { ("off", "on") } else { ("on", "off") };
    let port = member.name();
    let tunnels = format!("tx-udp_tnl-segmentation {offload} tx-udp_tnl-csum-segmentation {offload}");
    run(member, &format!("ethtool --features eth0 {tunnels} gro {gro}"))?;
    run(switch, &format!("ethtool --features {port} tso {offload}"))?;
    if !is_on {
        return run(switch, &format!("tc qdisc delete dev {port} clsact"));
    }
    run(switch, &format!("tc qdisc add dev {port} clsact"))?;
    let object = command::quote(&build_ebpf::object_path(build_ebpf::SWITCH).to_string_lossy());
    let program = format!("bpf direct-action object-file {object} section classifier");
    run(switch, &format!("tc filter add dev {port} ingress {program}"))
}

fn run(space: &Namespaces, line: &str) -> Result<()> {
    command::run(space.command("sh").args(["-c", line]), TIMEOUT)?.ok()?;
    Ok(())
}
