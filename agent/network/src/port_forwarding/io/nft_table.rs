//! Installs and checks the nftables table of forwarded ports. `core/rules.rs` has its text.

use crate::io::nft;
use crate::io::tool_error::ToolError;
use crate::port_forwarding::core::rules::TABLE;

/// Whether the port forwarding table exists.
///
/// # Errors
/// When nft is not installed.
pub async fn exists() -> Result<bool, ToolError> {
    nft::has_chain("ip", TABLE, "skep_set_ttl_dscp").await
}

/// Replaces or removes the port forwarding table.
///
/// # Errors
/// When nft is missing or refuses the script. The old table then stays in force.
pub async fn apply(script: &str) -> Result<(), ToolError> {
    nft::apply("replace table skep_migration", script).await
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::{Ipv4Addr, UdpSocket};
    use std::time::Duration;

    use socket2::SockRef;

    use super::*;
    use crate::io::test_namespace;
    use crate::port_forwarding::core::host::{HostTable, SENDER_MASK};
    use crate::port_forwarding::core::rules;
    use crate::port_forwarding::core::table::ForwardingTable;

    const OWN: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
    /// The host number 2 of the table.
    const OTHER_HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
    /// An address on the same segment that is not in the table.
    const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);

    /// Connects this thread's namespace to a new one. Returns a socket there, whose datagrams look as if
    /// [`OTHER_HOST`] had forwarded them.
    fn forging_socket() -> UdpSocket {
        let thread = nix::unistd::gettid();
        let script = format!(
            "ip link add eth0 up type veth peer name eth0 netns {thread}
            ip address add {NEIGHBOUR}/24 dev eth0
            nsenter --target {thread} --net sh -ec 'ip address add {OWN}/24 dev eth0; ip link set eth0 up'"
        );
        let socket = test_namespace::run(&script, || UdpSocket::bind((NEIGHBOUR, 0)).unwrap());
        socket.set_ttl(255).unwrap();
        SockRef::from(&socket).set_tos_v4(2 << 2).unwrap();
        socket
    }

    #[test]
    #[ignore = "needs root"]
    fn a_forged_packet_does_not_change_the_mark_for_ipsec() {
        let table = ForwardingTable {
            hosts: [OWN, OTHER_HOST].into(),
            ..Default::default()
        };
        let script = rules::script(&HostTable { own: OWN, table }, &[], &[]);
        // With this rule, a send fails if the forwarding table has added to the packet's mark.
        let detector = format!(
            "nft 'table ip test {{ chain out {{ type filter hook postrouting priority 0; \
             meta mark & {SENDER_MASK:#x} != 0 drop; }}; }}'"
        );
        test_namespace::run(&detector, || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(apply(&script)).unwrap();
            let forger = forging_socket();
            let vxlan = UdpSocket::bind((OWN, 4789)).unwrap();
            vxlan.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            // The first datagrams are lost if the kernel has not activated the link yet.
            let received = (0..30).find_map(|_| {
                forger.send_to(b"forged", (OWN, 4789)).unwrap();
                vxlan.recv_from(&mut [0; 8]).ok()
            });
            let (_, peer) = received.expect("a forged datagram");
            let error = vxlan.send_to(b"plain", peer).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
            SockRef::from(&vxlan).set_mark(0x00d0_c4e3).unwrap();
            vxlan.send_to(b"encrypted", peer).expect("an unchanged mark");
        });
    }
}
