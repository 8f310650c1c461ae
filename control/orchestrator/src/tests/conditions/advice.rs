//! Tests that advice is given only if its command can help.

use super::Swarm;

#[test]
fn a_missed_run_is_reported_only_while_it_can_be_started() {
    let mut swarm = Swarm::new();
    swarm.run("service create dump --replicas 0 --cron 0_*_*_*_* --label skep.cron.deadline=20s");
    swarm.run("settle;service run dump;settle;advance 3000;settle");
    assert_eq!(swarm.commands(), [""; 0], "a run is in progress");
    swarm.run("task dump.1 complete;settle");
    assert_eq!(swarm.commands(), ["skep cron run dump"]);
    swarm.run("service run dump;settle");
    assert_eq!(swarm.commands(), [""; 0]);
}
