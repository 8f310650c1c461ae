//! Tests that an exclusion in egress rules closes its addresses to larger networks, `internet` and DNS names.

use std::net::Ipv4Addr;

use ipnet::IpNet;
use skep_ebpf_loader::*;

use super::{BLOG, WEB, allow, frame, identity, lab, send, set_flags};
use crate::lab::Lab;
use crate::packets::{ACK, SYN, TCP};
use crate::single_packets::OUTSIDE;

const PATTERN: u64 = 7;
const REFUSED: Option<DropReason> = Some(DropReason::EgressRule);

fn key(container: usize, network: &str) -> (u64, IpNet) {
    (identity(container), network.parse().expect("a network"))
}

fn dial(lab: &mut Lab, container: usize, to: Ipv4Addr, port: u16, flags: u8) -> Option<DropReason> {
    send(
        lab,
        container,
        &frame(container, 40_000, to, port, TCP, flags).bytes(),
    )
}

#[test]
fn only_a_network_within_an_exclusion_opens_it() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    let https = PortRange {
        first: 443,
        last: 443,
        protocols: PortRange::TCP,
    };
    for container in [WEB, BLOG] {
        set_flags(&mut lab, container, WorkloadFlags::EGRESS_RULES);
        let networks = &mut lab.tables.policy.egress_networks;
        networks.insert(key(container, "0.0.0.0/0"), [PortRange::ALL].into());
    }
    let policy = &mut lab.tables.policy;
    for network in ["172.16.0.0/12", "172.20.0.9/32", "100.64.0.0/10"] {
        policy.egress_exclusions.insert(key(WEB, network));
    }
    for network in ["172.20.0.0/16", "100.64.0.0/10"] {
        policy.egress_networks.insert(key(WEB, network), [https].into());
    }
    lab.sync();
    for (to, port, expected) in [
        (OUTSIDE.octets(), 80, None),
        ([172, 21, 0, 9], 443, REFUSED),
        ([172, 20, 0, 8], 443, None),
        ([172, 20, 0, 8], 80, REFUSED),
        ([172, 20, 0, 9], 443, REFUSED),
        ([100, 64, 0, 1], 443, None),
        ([100, 64, 0, 1], 80, REFUSED),
    ] {
        assert_eq!(
            dial(&mut lab, WEB, to.into(), port, SYN),
            expected,
            "{to:?}:{port}"
        );
        assert_eq!(dial(&mut lab, BLOG, to.into(), port, SYN), None, "{to:?}:{port}");
    }
}

#[test]
fn an_exclusion_overrides_the_internet_and_resolved_names() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    set_flags(&mut lab, WEB, WorkloadFlags::EGRESS_RULES);
    allow(&mut lab, WEB, RuleKey::INTERNET, 80);
    allow(&mut lab, WEB, PATTERN, 443);
    lab.sync();
    let mut resolved = lab.nodes[0].with(|d| d.resolved_addresses()).expect("a map");
    let now = Datapath::now().expect("a clock");
    resolved
        .admit(identity(WEB), PATTERN, OUTSIDE.into(), 60, now)
        .expect("admit");
    for port in [80, 443] {
        assert_eq!(dial(&mut lab, WEB, OUTSIDE, port, SYN), None);
    }

    let exclusions = &mut lab.tables.policy.egress_exclusions;
    exclusions.insert(key(WEB, "198.51.100.0/24"));
    lab.sync();
    for port in [80, 443] {
        assert_eq!(dial(&mut lab, WEB, OUTSIDE, port, ACK), REFUSED);
        assert_eq!(dial(&mut lab, WEB, OUTSIDE, port, SYN), REFUSED);
    }
}
