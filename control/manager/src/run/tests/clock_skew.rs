//! Tests clocks that are wrong by hours or months, on each kind of node. A wrong clock must never lock a node
//! out, even later on.

use skep_orchestrator::clock_skew::format_skew;

use super::*;
use crate::rpc::client::NodeClient;

const HOUR: Nanos = 3_600_000_000_000;
const DAY: Nanos = 24 * HOUR;
const CLOCK_OFFSETS: [Nanos; 4] = [-100 * DAY, -3 * HOUR, 3 * HOUR, 100 * DAY];

/// A node's own view: its certificate, its managers and its clock.
struct NodeView {
    identity: watch::Sender<Identity>,
    credentials: Credentials,
}

impl NodeView {
    fn new(identity: &Identity, managers: Managers, clock: &Clock) -> NodeView {
        let identity = watch::Sender::new(identity.clone());
        NodeView {
            credentials: Credentials {
                identity: identity.subscribe(),
                local_manager: None,
                managers: watch::Sender::new(managers).subscribe(),
                clock: clock.clone(),
            },
            identity,
        }
    }

    fn at(&self, address: &str) -> NodeClient {
        let roster = self.credentials.managers.borrow().roster.clone();
        let managers = Managers {
            addresses: vec![address.to_string()],
            roster,
        };
        NodeClient::new(Credentials {
            managers: watch::Sender::new(managers).subscribe(),
            ..self.credentials.clone()
        })
    }

    /// Renews the certificate at that manager. All managers must accept it, and it must last as long as with
    /// a correct clock.
    async fn renews_at(&self, address: &str) -> Identity {
        let renewed = self.at(address).renew().await.unwrap();
        let names = renewed.claims().unwrap();
        let now = Clock::default().now_s();
        assert!(
            names.issued.abs_diff(now) < 600,
            "issued {}, now {now}",
            names.issued
        );
        for address in &self.credentials.managers.borrow().addresses.clone() {
            self.at(address).verify_identity(&renewed).await.unwrap();
        }
        self.identity.send_replace(renewed.clone());
        renewed
    }
}

fn managers_of(nodes: &[Node]) -> Managers {
    let leader = nodes.iter().find(|node| node.leads()).unwrap_or(&nodes[0]);
    Managers {
        addresses: nodes.iter().map(|node| node.listen.to_string()).collect(),
        roster: skep_orchestrator::authorization::roster(&leader.running.manager.state().borrow()),
    }
}

#[skep_sim_kernel::test]
async fn one_skewed_clock_disconnects_no_node() {
    let nodes = three_managers().await;
    for node in &nodes {
        // The managers exchange their times like this every few seconds.
        node.running
            .group()
            .clock()
            .update(vec![Clock::default().now(); 2]);
    }
    let (_directory, _, joined) = nodes[1].join_as(&nodes[0].cluster().worker_token).await;
    let worker_clock = Clock::default();
    let managers = managers_of(&nodes);
    let worker = NodeView::new(&joined.unwrap().identity, managers.clone(), &worker_clock);
    let leader = nodes[0].running.clock();
    let follower = nodes[2].running.clock();
    let mut round = 0;
    for wrong in [leader, follower, &worker_clock] {
        for ahead in CLOCK_OFFSETS {
            wrong.set_ahead(ahead);
            for node in &nodes {
                let address = node.listen.to_string();
                worker.renews_at(&address).await;
                let own = node.running.identity_tx.borrow().clone();
                let own = NodeView::new(&own, managers.clone(), node.running.clock());
                node.running.set_identity(own.renews_at(&address).await);
                round += 1;
                node.write(&format!("n{round}")).await.unwrap();
            }
            let mut session = start_session(SessionConfig {
                credentials: worker.credentials.clone(),
                status: hello(),
            });
            next_assignments(&mut session).await;
        }
        // Correcting the clock does no harm either.
        wrong.set_ahead(0);
        worker.renews_at(&nodes[0].listen.to_string()).await;
    }
    assert!(nodes[0].leads(), "it led all the time");
    stop_all(nodes).await;
}

#[skep_sim_kernel::test]
async fn swarm_recovers_after_a_year_offline() {
    let nodes = three_managers().await;
    let managers = managers_of(&nodes);
    let (_directory, _, joined) = nodes[0].join_as(&nodes[0].cluster().worker_token).await;
    let mut stopped = Vec::new();
    for node in nodes {
        let directory = node.directory;
        let listen = node.listen;
        node.running.stop().await;
        stopped.push((directory, listen));
    }
    let later = Clock::default();
    later.set_ahead(365 * DAY);
    let mut nodes = Vec::new();
    for (directory, listen) in stopped {
        let (member_info, identity) = load(directory.path(), None).unwrap().unwrap();
        assert!(identity.claims().unwrap().not_after < later.now_s());
        let config = ManagerConfig {
            clock: later.clone(),
            ..member_info.manager_config(directory.path(), identity, None)
        };
        let running = start_again(config).await.unwrap();
        nodes.push(Node {
            directory,
            listen,
            running,
        });
    }
    nodes[1].write("back").await.unwrap();
    let worker = joined.unwrap().identity;
    let identities = nodes.iter().map(|node| node.running.identity.clone());
    for identity in identities.chain([worker]) {
        let view = NodeView::new(&identity, managers.clone(), &later);
        let renewed = view.at(&nodes[2].listen.to_string()).renew().await.unwrap();
        assert!(renewed.claims().unwrap().not_after > later.now_s());
        view.at(&nodes[0].listen.to_string())
            .verify_identity(&renewed)
            .await
            .unwrap();
    }
    stop_all(nodes).await;
}

/// A node that lost the response continues with its old certificate.
#[skep_sim_kernel::test]
async fn old_certificate_is_valid_until_new_one_is_used() {
    let node = first_manager().await;
    let (_directory, _, joined) = node.join_as(&node.cluster().worker_token).await;
    let old = joined.unwrap().identity;
    let client = node.client_of(&old);
    let mut renewed = old.clone();
    for _ in 0..3 {
        renewed = client.renew().await.unwrap();
    }
    let keys = |identity: &Identity| {
        let record = node.record(&old.node_id);
        let key = identity.claims().unwrap().key;
        (record.key == key, record.previous_key == key)
    };
    assert_eq!((keys(&renewed), keys(&old)), ((true, false), (false, true)));
    let newest = node.client_of(&renewed).renew().await.unwrap();
    assert_eq!(
        (keys(&newest), keys(&renewed), keys(&old)),
        ((true, false), (false, true), (false, false))
    );
    stop_all([node]).await;
}

#[skep_sim_kernel::test]
async fn clock_skew_is_reported() {
    let node = first_manager().await;
    let spec = ClusterSpec {
        dispatcher: DispatcherConfig {
            heartbeat_period: 1_000_000_000,
        },
        ..ClusterSpec::default()
    };
    let update = UpdateCluster {
        spec: Some(spec),
        ..Default::default()
    };
    let updated = node.running.manager.propose(Change::UpdateCluster(update)).await;
    updated.unwrap();
    let clocks = [0, 0, 3 * HOUR].map(|ahead| {
        let clock = Clock::default();
        clock.set_ahead(ahead);
        clock
    });
    let mut ids = Vec::new();
    let mut sessions = Vec::new();
    for clock in &clocks {
        let (_, _, joined) = node.join_as(&node.cluster().worker_token).await;
        let joined = joined.unwrap();
        ids.push(joined.identity.node_id.clone());
        sessions.push(start_session(SessionConfig {
            credentials: NodeView::new(&joined.identity, joined.managers, clock).credentials,
            status: hello(),
        }));
    }
    let warnings = || {
        let clocks = ids.iter().map(|id| format_skew(node.record(id).clock_ahead_s));
        clocks.collect::<Vec<_>>()
    };
    let wrong = Some("3 h 0 min ahead of most others: set it".to_string());
    until("the skew of the third is reported", || {
        warnings() == [None, None, wrong.clone()]
    })
    .await;
    let id = &ids[2];
    until("the node receives the warning", || {
        let state = node.running.manager.state().borrow().clone();
        let items = skep_orchestrator::assign::assign(&state, id, &Default::default());
        items.swarm.is_some_and(|swarm| swarm.clock_ahead_s > 0)
    })
    .await;
    clocks[2].set_ahead(0);
    until("it is right again", || warnings() == [None, None, None]).await;
    stop_all([node]).await;
}
