//! Tests the condition of a port in mode `dsr` on a network that drops direct replies.

use super::Swarm;

#[test]
fn a_failed_dsr_test_is_reported_once_for_each_dsr_service() {
    let mut swarm = Swarm::new();
    swarm.run("node up n1;service create web --replicas 1 --publish 80:80");
    swarm.run("service create direct --publish 90:90 --publish 91:91 --label skep.ingress.mode=dsr;settle");
    assert_eq!(swarm.states("published-port"), ["working"; 3]);
    swarm.run("node dsr n1 dropped");
    let mut states = swarm.states("published-port");
    states.sort_unstable();
    assert_eq!(states, ["failing", "failing", "working"]);
    assert_eq!(swarm.commands(), ["docker service inspect --pretty direct"]);
    swarm.run("node dsr n1 works");
    assert_eq!(swarm.states("published-port"), ["working"; 3]);
}
