//! Tests the condition of a floating IP without a leader, without a majority, and after a recovery.

use super::*;

#[test]
fn without_a_leader_a_floating_ip_follows_its_lease() {
    let mut swarm = Swarm::new();
    swarm.run("node up n1;floating-ip add 192.168.50.100/24;plan");
    swarm.evidence.is_stale = true;
    swarm.hold_floating_ips(false);
    assert_eq!(swarm.states("floating-ip"), ["working"]);
    swarm.hold_floating_ips(true);
    assert!(
        swarm
            .texts()
            .concat()
            .contains("is held without a majority by m1")
    );
    swarm.evidence.floating_ip_holders = Some(BTreeMap::new());
    assert_eq!(swarm.states("floating-ip"), ["unknown"]);
    assert!(
        swarm
            .texts()
            .concat()
            .contains("no node that this manager reaches holds")
    );
}

#[test]
fn a_floating_ip_without_a_majority_or_after_a_recovery_is_explained() {
    let mut swarm = Swarm::new();
    swarm.run("node up n1;floating-ip add 192.168.50.100/24;plan;advance 60");
    swarm.hold_floating_ips(true);
    assert!(swarm.texts().concat().contains("is held without a majority"));

    swarm.evidence.floating_ip_holders = Some(BTreeMap::new());
    let mut address = FloatingIp::clone(swarm.world.state.floating_ips.values().next().unwrap());
    (address.owners, address.stale_nodes) = (vec![1], vec![2]);
    swarm
        .world
        .state
        .floating_ips
        .insert(address.id.clone(), Arc::new(address));
    let found = issues(&swarm.conditions());
    let is_explained = |issue: &HealthIssue| {
        issue
            .finding
            .advice
            .explanation
            .contains("switch off the lost hosts")
    };
    assert!(found.iter().any(is_explained), "{found:?}");

    swarm.evidence.floating_ip_conflicts.insert(1);
    assert!(
        swarm
            .texts()
            .concat()
            .contains("another host answers for floating IP")
    );
}

#[test]
fn only_the_holder_reports_a_second_host() {
    let mut swarm = Swarm::new();
    swarm.run("node up n1;floating-ip add 192.168.50.100/24;plan");
    swarm.hold_floating_ips(false);
    for (node, expected) in [("n1", "working"), ("m1", "failing")] {
        swarm.node(node).description.as_mut().unwrap().address_conflicts = [(1, "02:00".to_string())].into();
        assert_eq!(swarm.states("floating-ip"), [expected]);
    }
    assert!(swarm.texts().concat().ends_with("its MAC address is 02:00"));
}
