//! Tests which node takes over an ingress address when its holder is killed, using real sockets and threads. The tests print the
//! take-over times, but allow them to vary widely.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::*;
use crate::core::held::Reason;
use crate::core::watched::Lease;

const ADDRESS: u32 = 7;
const NODES: u32 = 5;

#[derive(Debug)]
enum Seen {
    Mark { node: u32, alive: bool },
    Holds(bool),
}

/// Tells when its node's thread said what, and stops that thread when it is told to.
struct Recorder {
    index: u32,
    holds: bool,
    pause_ms: Arc<AtomicU64>,
    seen: mpsc::UnboundedSender<(Instant, u32, Seen)>,
}

impl Recorder {
    fn tell(&self, seen: Seen) {
        // Nobody listens at a test's end.
        drop(self.seen.send((Instant::now(), self.index, seen)));
    }
}

impl Sink for Recorder {
    /// All of them are on one host, which answers for those that ended.
    fn silent(&mut self, node: u32) {
        self.mark(node, false);
    }

    fn mark(&mut self, node: u32, alive: bool) {
        self.tell(Seen::Mark { node, alive });
    }

    fn lease(&mut self, _: u32, _: &Held, own_until_ns: Option<u64>) {
        if self.holds != own_until_ns.is_some() {
            self.holds = own_until_ns.is_some();
            self.tell(Seen::Holds(self.holds));
        }
    }

    fn may_hold(&mut self, _: u32, _: bool) -> bool {
        let pause = self.pause_ms.swap(0, Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(pause));
        true
    }
}

/// Nodes 1 to [`NODES`], of which three may hold an address; it has settled with the first.
struct Swarm {
    key: [u8; 32],
    probes: BTreeMap<u32, Probe>,
    watched: watch::Sender<Arc<Watched>>,
    pause_ms: Arc<AtomicU64>,
    seen: mpsc::UnboundedReceiver<(Instant, u32, Seen)>,
    tell: mpsc::UnboundedSender<(Instant, u32, Seen)>,
}

impl Swarm {
    async fn start(number: u8) -> Self {
        let (watched, _) = watch::channel(Arc::default());
        let (tell, seen) = mpsc::unbounded_channel();
        let mut swarm = Self {
            key: [number; 32],
            probes: BTreeMap::new(),
            watched,
            pause_ms: Arc::default(),
            seen,
            tell,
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
        };
        let peer = |(index, probe): (&u32, &Probe)| Peer {
            index: *index,
            address: probe.local_addr(),
        };
        swarm.watched.send_replace(Arc::new(Watched {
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
            pause_ms: Arc::clone(&self.pause_ms),
            seen: self.tell.clone(),
        };
        start(config, self.watched.subscribe(), Box::new(recorder)).unwrap()
    }

    async fn next(&mut self) -> (Instant, u32, Seen) {
        timeout(PATIENCE, self.seen.recv()).await.unwrap().unwrap()
    }

    /// Waits until everybody knows the same holder.
    async fn holder(&mut self) -> u32 {
        let begin = Instant::now();
        loop {
            let held = |probe: &Probe| probe.held.borrow().get(&ADDRESS).and_then(|held| held.holder);
            let holders: BTreeSet<Option<u32>> = self.probes.values().map(held).collect();
            if let (1, Some(Some(holder))) = (holders.len(), holders.first()) {
                return *holder;
            }
            assert!(begin.elapsed() < PATIENCE, "{holders:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Kills the holder; answers after what time another one held, and after what time all others had marked it.
    async fn kill(&mut self) -> (Duration, Duration) {
        let dead = self.holder().await;
        while self.seen.try_recv().is_ok() {}
        let begin = Instant::now();
        let probe = self.probes.remove(&dead).unwrap();
        let address = probe.local_addr();
        drop(probe);
        let (mut taken, mut marks, mut marked) = (None, 0, begin);
        while taken.is_none() || marks < NODES - 1 {
            match self.next().await {
                (at, _, Seen::Holds(true)) => taken = Some(taken.unwrap_or(at)),
                (at, _, Seen::Mark { node, alive: false }) if node == dead => {
                    marks += 1;
                    marked = at;
                }
                _ => {}
            }
        }
        self.holder().await;
        let again = ProbeConfig {
            bind: address,
            ..config(dead)
        };
        self.probes.insert(dead, self.probe(again));
        self.holder().await;
        // Its quiet time.
        tokio::time::sleep(Duration::from_millis(600)).await;
        (taken.unwrap() - begin, marked - begin)
    }
}

/// Several swarms at once, each of whose holders is killed again and again.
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
    let (mut taken, mut marked) = (Vec::new(), Vec::new());
    for results in all {
        for (one, other) in results.await.unwrap() {
            taken.push(one);
            marked.push(other);
        }
    }
    taken.sort();
    marked.sort();
    (taken, marked)
}

fn print(what: &str, sorted: &[Duration]) {
    let at = |percent: usize| sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)].as_millis();
    let (p50, p99) = (at(50), at(99));
    let (least, most) = (sorted[0].as_millis(), sorted[sorted.len() - 1].as_millis());
    println!(
        "{what}: least {least} ms, p50 {p50}, p99 {p99}, most {most} ({} kills)",
        sorted.len()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_holder_is_replaced() {
    let (taken, marked) = kills(4, 5).await;
    print("another holder after", &taken);
    print("marked by all after", &marked);
    // The lease of the dead one has to end first, and a busy machine is late, but not by much.
    assert!(taken[0] > Duration::from_millis(250), "{taken:?}");
    assert!(*taken.last().unwrap() < Duration::from_secs(5), "{taken:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_stop_hands_over_at_once() {
    let mut swarm = Swarm::start(11).await;
    let before = swarm.holder().await;
    while swarm.seen.try_recv().is_ok() {}
    let probe = swarm.probes.remove(&before).unwrap();
    let begin = Instant::now();
    probe.hand_over_all(PATIENCE).await;
    assert_ne!(probe.held.borrow()[&ADDRESS].holder, Some(before));
    drop(probe);
    println!("handed over in {:?}", begin.elapsed());
    // The next one holds before the old one lets go.
    assert!(matches!(swarm.next().await, (_, _, Seen::Holds(true))));
    assert!(matches!(swarm.next().await, (_, node, Seen::Holds(false)) if node == before));
    let holder = swarm.holder().await;
    let held = swarm.probes[&4].held.borrow()[&ADDRESS].clone();
    assert_eq!(
        (held.holder, held.reason),
        (Some(holder), Reason::HandedOver(before))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_of_300_ms_marks_nobody() {
    let mut swarm = Swarm::start(12).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    while swarm.seen.try_recv().is_ok() {}
    for _ in 0..3 {
        // The holder asks whether it may hold with its next claim, on its thread.
        swarm.pause_ms.store(300, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(1500)).await;
        assert_eq!(swarm.pause_ms.load(Ordering::Relaxed), 0, "it has paused");
    }
    while let Ok((_, by, seen)) = swarm.seen.try_recv() {
        assert!(!matches!(seen, Seen::Mark { .. }), "node {by}: {seen:?}");
    }
}

/// By hand, under any load: `SKEP_SECONDS=60 cargo test -p skep-probe --lib measure_ -- --ignored --nocapture`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures: for a machine under load, by hand"]
async fn measure_false_marks_and_detection() {
    let seconds = std::env::var("SKEP_SECONDS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(30);
    let mut swarm = Swarm::start(13).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    while swarm.seen.try_recv().is_ok() {}
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let (mut marks, mut moves) = (0, 0);
    while let Ok((_, _, seen)) = swarm.seen.try_recv() {
        marks += usize::from(matches!(seen, Seen::Mark { alive: false, .. }));
        moves += usize::from(matches!(seen, Seen::Holds(true)));
    }
    println!("{NODES} nodes, {seconds} s, nobody dead: {marks} false marks, {moves} changes of holder");
    drop(swarm);
    let (taken, marked) = kills(2, 10).await;
    print("another holder after", &taken);
    print("marked by all after", &marked);
}
