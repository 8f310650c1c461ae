//! Tests that services share the entries of the swarm's default egress rules, but no resolved addresses.

use std::net::{IpAddr, Ipv4Addr};

use skep_ebpf_loader::*;

use super::{BLOG, DB, WEB, address, frame, identity, lab, send, set_flags};
use crate::lab::Lab;
use crate::packets::{SYN, TCP};
use crate::single_packets::OUTSIDE;
use crate::workloads::APP;

const PATTERN: u64 = 7;
const PRIVATE: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 9);

fn is_allowed(lab: &mut Lab, container: usize, to: Ipv4Addr, port: u16) -> bool {
    let request = frame(container, 40_000, to, port, TCP, SYN);
    let refusal = send(lab, container, &request.bytes());
    assert!(
        matches!(refusal, None | Some(DropReason::EgressRule)),
        "{refusal:?}"
    );
    refusal.is_none()
}

#[test]
fn services_share_one_copy_of_the_default() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    for container in [WEB, BLOG] {
        set_flags(
            &mut lab,
            container,
            WorkloadFlags::EGRESS_RULES | WorkloadFlags::DEFAULT_EGRESS,
        );
    }
    set_flags(&mut lab, DB, WorkloadFlags::EGRESS_RULES);
    let policy = &mut lab.tables.policy;
    let subject = policy.workloads[&(APP, IpAddr::V4(address(WEB)))].egress_subject();
    for (peer, port) in [(RuleKey::INTERNET, 80), (PATTERN, 443)] {
        let range = PortRange {
            first: port,
            last: port,
            protocols: PortRange::TCP,
        };
        policy.rules.insert(RuleKey { subject, peer }, [range].into());
    }
    let key = (subject, "172.20.0.0/16".parse().expect("a network"));
    policy.egress_networks.insert(key, [PortRange::ALL].into());
    lab.sync();
    let mut resolved = lab.nodes[0].with(|d| d.resolved_addresses()).expect("a map");
    let now = Datapath::now().expect("a clock");
    resolved
        .admit(identity(WEB), PATTERN, OUTSIDE.into(), 60, now)
        .expect("admit");
    for (to, port, expected) in [
        (OUTSIDE, 80, [true, true, false]),
        (PRIVATE, 22, [true, true, false]),
        (OUTSIDE, 443, [true, false, false]),
    ] {
        let allowed = [WEB, BLOG, DB].map(|container| is_allowed(&mut lab, container, to, port));
        assert_eq!(allowed, expected, "{to}:{port}");
    }

    // The tasks of the last services with the default keep it until they have stopped.
    let unknown = lab.tables.policy.workloads.keys().copied().collect();
    lab.tables.policy = Policy {
        unknown,
        ..Policy::default()
    };
    lab.sync();
    assert!(is_allowed(&mut lab, WEB, PRIVATE, 23));
}
