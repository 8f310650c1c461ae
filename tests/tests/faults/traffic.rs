//! Runs connections through the published port of every node, and checks that those survive which no fault
//! should touch.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::client::Background;
use skep_tests::session::Sessions;
use skep_tests::{Cluster, SessionKind};

use crate::health_checks::Healthy;
use crate::schedule::Kind;
use crate::services::PORT;

const CONNECTIONS_PER_NODE: usize = 12;
const INTERVAL: Duration = Duration::from_millis(250);
/// Longer than any wave.
const SESSION_DURATION: Duration = Duration::from_secs(1800);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A node is down 15 s after its last heartbeat, and its tasks are then replaced. Heartbeats are 5 s apart,
/// and a new agent needs time to send its first one.
const HARMLESS_SILENCE: Duration = Duration::from_secs(7);

/// The nodes, by number, on which connections may break.
#[derive(Debug, Default)]
pub struct AffectedNodes {
    /// Connections that enter the swarm on these nodes.
    entries: BTreeSet<usize>,
    /// Connections to the tasks on these nodes.
    tasks: BTreeSet<usize>,
}

impl AffectedNodes {
    /// Adds a fault of `node` that really lasted for `took`. Faults of the Engine, the disk and the clock
    /// must break no connection.
    pub fn add(&mut self, kind: Kind, node: usize, took: Duration) {
        if kind.drops_packets() || kind.silences_agent() && took > HARMLESS_SILENCE {
            self.entries.insert(node);
            self.tasks.insert(node);
        } else if kind == Kind::KillTask {
            self.tasks.insert(node);
        }
    }
}

/// For each node in order: long connections, and short requests on new connections.
pub struct Traffic(Vec<(Sessions, Background)>);

impl Traffic {
    /// Returns when all long connections are open.
    pub fn start(cluster: &Cluster) -> Result<Traffic> {
        let client = &cluster.client;
        let mut all = Vec::new();
        for node in &cluster.nodes {
            let address = format!("{}:{PORT}", node.address());
            let long = client.start_sessions(
                &address,
                SessionKind::Echo,
                CONNECTIONS_PER_NODE,
                SESSION_DURATION,
                INTERVAL,
            )?;
            let count = SESSION_DURATION.div_duration_f64(INTERVAL) as usize;
            let short = client.start_get(&format!("http://{address}/"), count, INTERVAL, REQUEST_TIMEOUT)?;
            all.push((long, short));
        }
        Ok(Traffic(all))
    }

    /// Ends the traffic. Returns the numbers of long connections and of short requests that had to succeed.
    pub fn check(self, before: &Healthy, touched: &AffectedNodes) -> Result<(usize, usize)> {
        let spared = (1..)
            .zip(self.0)
            .filter(|(entry, _)| !touched.entries.contains(entry));
        let spared: Vec<(usize, (Sessions, Background))> = spared.collect();
        spared.iter().try_for_each(|(_, (long, _))| long.end())?;
        let mut connections = 0;
        let mut requests = 0;
        for (entry, (long, short)) in spared {
            for session in long.finish()? {
                let found = before.web.iter().find(|(_, id)| id.starts_with(&session.task));
                let (host, _) = found.with_context(|| format!("an unknown task responded: {session:?}"))?;
                if !touched.tasks.contains(host) {
                    ensure!(
                        session.ok,
                        "a connection through node{entry} to the task on node{host} broke: {session:?}"
                    );
                    connections += 1;
                }
            }
            // Any task may get a new connection.
            if touched.tasks.is_empty() {
                for reply in short.stop()? {
                    ensure!(reply.ok, "a request through node{entry} failed: {reply:?}");
                    requests += 1;
                }
            }
        }
        Ok((connections, requests))
    }
}
