//! Tests which task is chosen while tasks start, end or refuse connections.

use std::net::IpAddr;

use skep_routing::feed::ExposedService;

use super::*;

fn feed(ids: &[&str]) -> Feed {
    let tasks = ids.iter().map(|id| Backend {
        task_id: (*id).to_owned(),
        address: IpAddr::from([10, 0, 0, 1]),
    });
    let service = ExposedService {
        tasks: tasks.collect(),
        ..ExposedService::default()
    };
    Feed {
        services: vec![service],
        ..Feed::default()
    }
}

fn target(feed: &Feed) -> Target {
    Target {
        name: "web".to_owned(),
        service: "web".to_owned(),
        backends: feed.services[0].tasks.clone(),
        port: 80,
        scheme: Scheme::Http,
        passes_host: true,
        sticky: None,
    }
}

#[tokio::test(start_paused = true)]
async fn refusing_task_cools_down_for_a_second() {
    let feed = feed(&["a", "b"]);
    let tasks = Tasks::new(&feed, &Tasks::default());
    let target = target(&feed);
    let choose = || {
        tasks
            .choose(&target, &HeaderMap::new(), &[])
            .unwrap()
            .0
            .task
            .clone()
    };
    let refused = choose();
    tasks.start_cooldown(&refused);
    tokio::time::advance(Duration::from_millis(990)).await;
    assert!((0..50).all(|_| choose().id != refused.id));
    tokio::time::advance(Duration::from_millis(10)).await;
    assert!((0..50).any(|_| choose().id == refused.id));
    // If all tasks refuse connections, they are tried anyway.
    for id in ["a", "b"] {
        tasks.start_cooldown(&tasks.by_id[id]);
    }
    choose();
}

#[tokio::test]
async fn update_keeps_request_counts_and_skips_removed_tasks() {
    let before = feed(&["a", "b"]);
    let after = feed(&["b"]);
    let old = Tasks::new(&before, &Tasks::default());
    let target = target(&before);
    let open: Vec<_> = (0..4)
        .map(|_| old.choose(&target, &HeaderMap::new(), &[]).unwrap())
        .collect();
    let new = Tasks::new(&after, &old);
    assert_eq!(
        new.by_id["b"].open_requests.load(Ordering::Relaxed),
        2,
        "they were spread evenly"
    );
    // The router may still belong to the previous feed.
    assert!((0..50).all(|_| new.choose(&target, &HeaderMap::new(), &[]).unwrap().0.task.id == "b"));
    drop(open);
    assert_eq!(new.by_id["b"].open_requests.load(Ordering::Relaxed), 0);
}
