//! Tests creates and starts that lose their response, hit a name conflict, or race with a withdrawal or a
//! shutdown.

use super::*;

#[tokio::test(start_paused = true)]
async fn lost_create_response_causes_no_duplicate_container() {
    let node = Node::start(&[]);
    node.engine.script().late.insert(CREATE.into());
    node.assign("web", Assigned, None);
    node.reaches("web", Running, Duration::from_secs(650)).await;
    assert_eq!(node.engine.changes(), [CREATE, START]);
}

#[tokio::test(start_paused = true)]
async fn a_create_that_takes_minutes_is_reported_and_not_interrupted() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(CREATE.into());
    node.assign("web", Assigned, None);
    sleep(Duration::from_secs(180)).await;
    let status = node.reaches("web", TaskState::Preparing, SHORT_TIMEOUT).await;
    assert_eq!(status.err, "the Docker Engine is still creating the container");
    assert!(node.engine.count("GET /version") > 1, "containerd is checked");
    node.engine.script().held.clear();
    assert_eq!(node.reaches("web", Running, SHORT_TIMEOUT).await.err, "");
    assert_eq!(node.engine.changes(), [CREATE, START]);
}

#[tokio::test(start_paused = true)]
async fn a_hung_create_delays_the_shutdown_of_its_task_by_at_most_a_minute() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(CREATE.into());
    node.assign("web", Assigned, None);
    sleep(SETTLE_TIME).await;
    node.set_desired_state("web", TaskState::Shutdown);
    node.reaches("web", TaskState::Shutdown, Duration::from_secs(65))
        .await;
    assert_eq!(node.engine.changes(), [CREATE]);
}

#[tokio::test(start_paused = true)]
async fn the_container_of_an_interrupted_create_is_adopted() {
    let node = Node::start(&[]);
    node.assign("web", Assigned, Some(Fault::WasCreatedBefore));
    node.reaches("web", Running, SHORT_TIMEOUT).await;
    assert_eq!(node.engine.changes(), [CREATE, START]);
}

#[tokio::test(start_paused = true)]
async fn a_container_of_another_task_with_the_same_name_is_not_adopted() {
    let node = Node::start(&[]);
    node.assign("web", Assigned, Some(Fault::NameIsTaken));
    let status = node.reaches("web", TaskState::Rejected, SHORT_TIMEOUT).await;
    assert_eq!(status.err, "the name is already in use");
    sleep(SEVERAL_CHECKS).await;
    assert_eq!(node.engine.changes(), [CREATE]);
}

#[tokio::test(start_paused = true)]
async fn a_task_that_is_withdrawn_during_its_create_never_starts() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(CREATE.into());
    node.assign("web", Assigned, None);
    sleep(SETTLE_TIME).await;
    node.set_desired_state("web", TaskState::Remove);
    sleep(SETTLE_TIME).await;
    node.engine.script().held.clear();
    node.reaches("web", TaskState::Shutdown, SHORT_TIMEOUT).await;
    sleep(SETTLE_TIME).await;
    assert_eq!(node.engine.changes(), [CREATE, "DELETE /containers/web"]);
}

#[tokio::test(start_paused = true)]
async fn a_task_that_is_deleted_during_its_start_is_stopped_before_it_is_removed() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(START.into());
    node.assign("web", Assigned, None);
    node.reaches("web", Starting, SHORT_TIMEOUT).await;
    node.change(|items| items.tasks.clear());
    sleep(SETTLE_TIME).await;
    node.engine.script().held.clear();
    sleep(SHORT_TIMEOUT).await;
    let stop = "POST /containers/web/stop";
    let remove = "DELETE /containers/web";
    assert_eq!(node.engine.changes(), [CREATE, START, stop, remove]);
}

#[tokio::test(start_paused = true)]
async fn creates_are_limited_and_shutdown_awaits_only_those_in_flight() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(CREATE.into());
    for n in 0..parallel_starts() + 3 {
        node.assign(&format!("web{n}"), Assigned, None);
    }
    sleep(SHORT_TIMEOUT).await;
    assert_eq!(node.engine.count(CREATE), parallel_starts());
    node.channels.shutdown.cancel();
    sleep(SETTLE_TIME).await;
    assert!(!node.has_ended());
    node.engine.script().held.clear();
    sleep(SETTLE_TIME).await;
    assert!(node.has_ended());
    sleep(SEVERAL_CHECKS).await;
    assert_eq!(node.engine.changes(), vec![CREATE; parallel_starts()]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_abandons_hung_start_and_stops_no_container() {
    let node = Node::start(&[("stays", None)]);
    node.assign("web", Assigned, Some(Fault::StartHangs));
    sleep(SHORT_TIMEOUT).await;
    node.channels.shutdown.cancel();
    sleep(SETTLE_TIME).await;
    assert!(!node.has_ended());
    sleep(SHUTDOWN_TIMEOUT).await;
    assert!(node.has_ended());
    assert_eq!(node.engine.changes(), [CREATE, START]);
}

#[tokio::test(start_paused = true)]
async fn no_action_outlives_the_reconciler() {
    for hung in ["POST /images/create", CREATE, START] {
        let node = Node::start(&[]);
        node.engine.script().held.insert(hung.into());
        node.assign("web", Assigned, None);
        node.edit("web", |task| task.spec.container.image = "local".into());
        sleep(SETTLE_TIME).await;
        assert_eq!(node.engine.count(hung), 1);
        // Each action holds the worker, and so one of these receivers.
        assert_ne!(node.channels.network.receiver_count(), 0);
        node.channels.shutdown.cancel();
        while !node.has_ended() {
            sleep(SETTLE_TIME).await;
        }
        assert_eq!(node.channels.network.receiver_count(), 0, "{hung}");
    }
}

#[tokio::test(start_paused = true)]
async fn container_that_lacks_a_network_is_not_started() {
    let node = Node::start(&[]);
    node.engine.script().set("partial", "created", "create");
    node.assign("partial", Assigned, None);
    let attachment = |id: &str| skep_model::NetworkAttachment {
        network_id: id.into(),
        ..Default::default()
    };
    node.edit("partial", |task| {
        task.networks = vec![attachment("n1"), attachment("n2")]
    });
    let status = node.reaches("partial", Failed, SHORT_TIMEOUT).await;
    assert_eq!(
        status.err,
        "starting container failed: it is on only 1 of its 2 networks"
    );
    assert_eq!(node.engine.count("POST /containers/partial/start"), 0);
}

#[tokio::test(start_paused = true)]
async fn only_a_task_with_an_allow_list_needs_the_network_to_start() {
    let node = Node::start(&[]);
    node.assign("web", Assigned, None);
    node.edit("web", |task| task.allowed = vec!["10.0.0.0/8".parse().unwrap()]);
    sleep(SHORT_TIMEOUT).await;
    node.reaches("web", Starting, SHORT_TIMEOUT).await;
    let reporter = node.channels.reporter();
    reporter.set_problem(Component::NetworkStart, Some("no eBPF".to_string()));
    let status = node.reaches("web", TaskState::Rejected, SEVERAL_CHECKS).await;
    assert_eq!(status.err, "the network of this node is not up: no eBPF");
    assert_eq!(node.engine.count(START), 0);
    node.assign("open", Assigned, None);
    node.reaches("open", Running, SHORT_TIMEOUT).await;
}
