//! Removes or changes each thing that the agent sets up on its host, and checks that the agent restores it.

use anyhow::{Context, Result, ensure};

use crate::checks;
use crate::fixture::{Fixture, eventually, sh};

/// Prints the host's configuration, without indexes, random MAC addresses and the temporary interface `skep-test`.
const STATE: &str = r"{
    ip -4 route show table all proto 83
    ip -4 rule
    ip -4 -brief address | grep ^skep
    ip -o link | sed -n 's/^[0-9]*: \(skep[^:@]*\).*[<,]UP.*\(mtu [0-9]*\).*\(group [^ ]*\).*/\1 \2 \3/p'
    ip -brief link show skep0
    ip -4 neighbour show nud permanent | grep -v skep0
    grep . /proc/sys/net/ipv4/conf/skep*/forwarding /proc/sys/net/ipv4/conf/skep0/route_localnet | grep -v skep-br
    for link in eth0 skep1 skep-vx skep-vxe; do tc filter show dev $link ingress | grep -o 'name from_[a-z]*'; done
    iptables -S | grep skep
    nft list tables | grep 'skep$'
    nft --stateless list chain inet skep skep_forward
} | grep -v skep-test | sort";

/// Each script runs on the first node. 29547 is the group of the containers' interfaces.
const FAULTS: &[&str] = &[
    "ip address del 192.168.50.1/24 dev eth0; ip address add 192.168.50.1/24 dev eth0; ip route add default via 192.168.50.250",
    "ip route flush proto 83; ip route flush table 29548; ip rule flush table 29548",
    "ip link delete skep-br0",
    "ip link set skep-br0 nomaster",
    "ip address flush dev skep0",
    "ip link set skep0 down; ip link set skep0 up",
    "ip link set skep0 address 02:00:00:00:00:01",
    "ip link set skep-vx down mtu 1300",
    "ip link set group 29547 down",
    "for link in $(ip -brief link show group 29547 | cut -d@ -f1); do ip link set $link group default; done",
    "ip link delete skep0",
    "ip link delete skep-vx; ip link delete skep-vxe",
    "nft flush chain inet skep skep_forward",
    // A saved ruleset loads on a host without Skep's interfaces. Loading an old one does not undo newer rules.
    "nft list table inet skep | unshare --net nft -f -
    { echo delete table inet skep; nft list table inet skep | grep -v 'ct state new'; } >/run/saved.nft; nft -f /run/saved.nft",
    // These faults are combined, because the agent finds them only in its periodic checks.
    "ip neighbour flush nud permanent
    for file in /proc/sys/net/ipv4/conf/skep*/forwarding /proc/sys/net/ipv4/conf/skep0/route_localnet; do echo 0 >$file; done
    for link in eth0 skep1 skep-vx; do tc qdisc delete dev $link clsact; done
    iptables -S FORWARD | sed -n '/skep+/s/^-A/-D/p' | xargs -L 1 iptables
    nft delete table inet skep",
];

pub fn everything_is_restored(fixture: &Fixture) -> Result<()> {
    let node = fixture.cluster.node(1).space()?;
    let before = sh(&node, STATE)?;
    // systemd-networkd deletes the rules of other protocols.
    sh(&node, "ip -details rule | grep 'lookup 29548 proto kernel'")?;
    for fault in FAULTS {
        sh(&node, fault)?;
        let restored = eventually("the earlier configuration", || {
            let now = sh(&node, STATE)?;
            ensure!(now == before, "\n{now}\ninstead of\n{before}");
            Ok(())
        });
        restored
            .and_then(|()| checks::hairpin(fixture))
            .with_context(|| format!("after {fault}"))?;
    }
    checks::egress(fixture)?;
    checks::overlays(fixture)?;
    checks::published_ports(fixture)
}
