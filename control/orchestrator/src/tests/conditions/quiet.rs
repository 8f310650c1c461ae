//! Tests that what a user has planned is not reported as a problem.

use super::*;

#[test]
fn a_task_is_starting_during_the_start_period_of_its_health_check() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 1;plan");
    let mut task = Task::clone(swarm.world.state.tasks.values().next().unwrap());
    task.status.start_period = 1200 * SECOND;
    swarm.run("advance 1490");
    // An image pull does not get the start period.
    for (state, expected) in [
        (TaskState::Preparing, "failing"),
        (TaskState::Starting, "starting"),
    ] {
        task.status.state = state.into();
        let stored = Arc::new(task.clone());
        swarm.world.state.tasks.insert(task.id.clone(), stored);
        assert_eq!(swarm.states("service"), [expected]);
    }
    swarm.run("advance 10");
    assert_eq!(swarm.states("service"), ["failing"]);
    task.meta.updated_at = swarm.world.now - 1000 * SECOND;
    swarm.world.state.tasks.insert(task.id.clone(), Arc::new(task));
    assert_eq!(swarm.states("service"), ["starting"], "the pull took 500 s");
}

#[test]
fn a_drained_node_may_be_off_unless_it_is_needed() {
    let is_reported = |prepare: Step| {
        let mut swarm = Swarm::new();
        prepare(&mut swarm);
        swarm.run("node drain n1;settle;node down n1;plan");
        let mut texts = swarm.texts().into_iter();
        let text = texts.find(|text| text.starts_with("node n1 is down"));
        assert!(
            text.as_ref()
                .is_none_or(|text| text.contains("; it is drained, but ")),
            "{text:?}"
        );
        text.is_some()
    };
    assert!(!is_reported(|s| s.run("service create web --replicas 2;settle")));
    assert!(is_reported(|s| s.node("n1").raft_id = 2), "a manager");
    assert!(is_reported(|s| s.world = saved()), "a task waits for its volume");
    let constrained: Step = |s| s.run("service create web --replicas 1 --constraint node.id==n1;settle");
    assert!(is_reported(constrained), "a task may run nowhere else");
    let stuck: Step = |s| s.run("service create web --replicas 1 --constraint node.id==n9;settle");
    assert!(!is_reported(stuck), "a task waits for another reason");
    let observed: Step =
        |s| s.run("node up n1;node add n2;node up n2;floating-ip add 192.168.50.100/24;plan");
    assert!(is_reported(observed), "one of three observers");
    let replaced: Step = |s| {
        s.run("node up n1;node add n2;node up n2;floating-ip add 192.168.50.100/24;plan");
        s.run("node add n3;node up n3;plan");
    };
    assert!(!is_reported(replaced), "an observer that another node replaces");
}
