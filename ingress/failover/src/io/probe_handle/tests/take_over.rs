//! Tests which node takes over a floating IP when its holder is killed, using real sockets and threads.
//! A busy machine can end a lease at any moment, so all checks of times, gaps and pauses are in
//! `simulation/`.

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::*;
use crate::core::lease_status::Reason;
use crate::core::probe_spec::Lease;

const ADDRESS: u32 = 7;
const NODES: u32 = 5;

#[derive(Debug)]
enum ProbeEvent {
    Mark {
        node: u32,
        alive: bool,
    },
    /// The node has begun to hold the address, at this time of the probes' clock.
    Acquired {
        at: Duration,
        reason: Reason,
    },
    /// The node's lease now ends at this time.
    Renewed(Duration),
    Released,
}

/// Records the calls of a probe's thread.
struct Recorder {
    index: u32,
    holds: bool,
    seen: mpsc::UnboundedSender<(Instant, u32, ProbeEvent)>,
}

impl Recorder {
    fn record(&self, seen: ProbeEvent) {
        // The receiver is gone at the end of a test.
        drop(self.seen.send((Instant::now(), self.index, seen)));
    }
}

impl Sink for Recorder {
    /// All nodes are on one host, whose kernel responds for the stopped ones.
    fn silent(&mut self, node: u32) {
        self.mark(node, false);
    }

    fn mark(&mut self, node: u32, alive: bool) {
        self.record(ProbeEvent::Mark { node, alive });
    }

    fn lease(&mut self, _: u32, held: &LeaseStatus, own_until_ns: Option<u64>) {
        match own_until_ns {
            Some(until) => {
                if !self.holds {
                    let at = clock::monotonic().unwrap();
                    self.record(ProbeEvent::Acquired {
                        at,
                        reason: held.reason,
                    });
                }
                self.record(ProbeEvent::Renewed(Duration::from_nanos(until)));
            }
            None if self.holds => self.record(ProbeEvent::Released),
            None => {}
        }
        self.holds = own_until_ns.is_some();
    }

    fn may_hold(&mut self, _: u32, _: bool) -> bool {
        true
    }
}

/// Nodes 1 to [`NODES`], three of which may hold an address. The address has settled on the first.
struct Swarm {
    key: [u8; 32],
    probes: BTreeMap<u32, Probe>,
    watched: watch::Sender<Arc<ProbeSpec>>,
    seen: mpsc::UnboundedReceiver<(Instant, u32, ProbeEvent)>,
    event_sender: mpsc::UnboundedSender<(Instant, u32, ProbeEvent)>,
}

impl Swarm {
    async fn start(number: u8) -> Self {
        let (watched, _) = watch::channel(Arc::default());
        let (event_sender, seen) = mpsc::unbounded_channel();
        let mut swarm = Self {
            key: [number; 32],
            probes: BTreeMap::new(),
            watched,
            seen,
            event_sender,
        };
        for index in 1..=NODES {
            let probe = swarm.probe(config(index));
            swarm.probes.insert(index, probe);
        }
        let lease = Lease {
            index: ADDRESS,
            epoch: 1,
            owners: vec![1, 2, 3],
            observers: (1..=NODES).collect(),
            stale_nodes: Vec::new(),
            is_recovered: false,
        };
        let peer = |(index, probe): (&u32, &Probe)| Peer {
            index: *index,
            address: probe.local_addr(),
        };
        swarm.watched.send_replace(Arc::new(ProbeSpec {
            keys: Keys::new([swarm.key]),
            peers: swarm.probes.iter().map(peer).collect(),
            leases: vec![lease],
            withdrawn: BTreeSet::new(),
        }));
        swarm.holder().await;
        swarm
    }

    fn probe(&self, config: ProbeConfig) -> Probe {
        let recorder = Recorder {
            index: config.self_index,
            holds: false,
            seen: self.event_sender.clone(),
        };
        start(config, self.watched.subscribe(), Box::new(recorder)).unwrap()
    }

    /// Returns the events since the last call.
    fn events(&mut self) -> Vec<(Instant, u32, ProbeEvent)> {
        std::iter::from_fn(|| self.seen.try_recv().ok()).collect()
    }

    /// Returns the holder, if all nodes agree on one.
    fn agreed_holder(&self) -> Option<u32> {
        let held = |probe: &Probe| {
            probe
                .lease_statuses
                .borrow()
                .get(&ADDRESS)
                .and_then(|held| held.holder)
        };
        let mut holders = self.probes.values().map(held);
        let first = holders.next()?;
        first.filter(|_| holders.all(|holder| holder == first))
    }

    async fn holder(&self) -> u32 {
        until("a holder", || self.agreed_holder()).await
    }

    async fn successor(&self, old: u32) -> u32 {
        until("a new holder", || {
            self.agreed_holder().filter(|holder| *holder != old)
        })
        .await
    }

    /// Kills and restarts the holder. Returns the times until another node held the address, and until all
    /// had marked the dead node.
    async fn kill(&mut self) -> (Duration, Duration) {
        let dead = self.holder().await;
        let probe = self.probes.remove(&dead).unwrap();
        let address = probe.local_addr();
        drop(probe);
        let start_time = Instant::now();
        self.successor(dead).await;
        let has_marked = |probe: &Probe| probe.alive.borrow().get(&dead) == Some(&false);
        until("all marks", || self.probes.values().all(has_marked).then_some(())).await;

        let mut lease_end = Duration::ZERO;
        let mut takeover = start_time;
        let mut marked = start_time;
        for (time, by, seen) in self.events() {
            match seen {
                ProbeEvent::Renewed(end) if by == dead => lease_end = end,
                ProbeEvent::Released if by == dead => lease_end = Duration::ZERO,
                ProbeEvent::Acquired { at, reason }
                    if reason == Reason::LeaseEnded(dead) && time > start_time =>
                {
                    assert!(
                        at >= lease_end,
                        "node {by} took over during the lease of node {dead}"
                    );
                    takeover = time;
                }
                ProbeEvent::Mark { node, alive: false } if node == dead => marked = time,
                _ => {}
            }
        }
        let again = ProbeConfig {
            bind: address,
            self_index: dead,
        };
        self.probes.insert(dead, self.probe(again));
        self.holder().await;
        // A restarted node grants no lease at first, which would distort the next measurement.
        tokio::time::sleep(Duration::from_millis(600)).await;
        (
            takeover - start_time,
            marked.saturating_duration_since(start_time),
        )
    }
}

async fn until<T>(what: &str, check: impl Fn() -> Option<T>) -> T {
    let start_time = Instant::now();
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(start_time.elapsed() < TIMEOUT, "timeout while waiting for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs several swarms at once, and kills the active node of each repeatedly.
async fn kills(swarms: u8, times: usize) -> (Vec<Duration>, Vec<Duration>) {
    let run = |number| async move {
        let mut swarm = Swarm::start(number).await;
        let mut results = Vec::new();
        for _ in 0..times {
            results.push(swarm.kill().await);
        }
        results
    };
    let all: Vec<_> = (1..=swarms).map(|number| tokio::spawn(run(number))).collect();
    let mut takeover = Vec::new();
    let mut marked = Vec::new();
    for results in all {
        for (one, other) in results.await.unwrap() {
            takeover.push(one);
            marked.push(other);
        }
    }
    takeover.sort();
    marked.sort();
    (takeover, marked)
}

fn print(what: &str, sorted: &[Duration]) {
    let at = |percent: usize| sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)].as_millis();
    let p50 = at(50);
    let p99 = at(99);
    let min = sorted[0].as_millis();
    let max = sorted[sorted.len() - 1].as_millis();
    println!(
        "{what}: min {min} ms, p50 {p50}, p99 {p99}, max {max} ({} kills)",
        sorted.len()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_holder_is_replaced_after_its_lease() {
    let (takeover, marked) = kills(4, 5).await;
    print("another holder after", &takeover);
    print("marked by all after", &marked);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_stop_hands_over_while_the_probe_runs() {
    let mut swarm = Swarm::start(11).await;
    let old = swarm.holder().await;
    swarm.probes[&old].hand_over_all(TIMEOUT).await;
    assert_ne!(
        swarm.probes[&old].lease_statuses.borrow()[&ADDRESS].holder,
        Some(old)
    );
    let new = swarm.successor(old).await;
    let events = swarm.events();
    let events_of = |node| {
        events
            .iter()
            .filter(move |event| event.1 == node)
            .map(|event| &event.2)
    };
    assert!(events_of(new).any(|seen| matches!(seen, ProbeEvent::Acquired { .. })));
    assert!(events_of(old).any(|seen| matches!(seen, ProbeEvent::Released)));
}

/// By hand, under any load: `SKEP_SECONDS=60 cargo test -p skep-failover --lib measure_ -- --ignored
/// --nocapture`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints measurements: run by hand on a loaded machine"]
async fn measure_false_marks_and_detection() {
    let seconds = std::env::var("SKEP_SECONDS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(30);
    let mut swarm = Swarm::start(13).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    while swarm.seen.try_recv().is_ok() {}
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let mut marks = 0;
    let mut moves = 0;
    while let Ok((_, _, seen)) = swarm.seen.try_recv() {
        marks += usize::from(matches!(seen, ProbeEvent::Mark { alive: false, .. }));
        moves += usize::from(matches!(seen, ProbeEvent::Acquired { .. }));
    }
    println!("{NODES} nodes, {seconds} s, nobody dead: {marks} false marks, {moves} changes of holder");
    drop(swarm);
    let (takeover, marked) = kills(2, 10).await;
    print("another holder after", &takeover);
    print("marked by all after", &marked);
}
