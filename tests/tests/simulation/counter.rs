//! Clients that count up a label of a config through all managers, and so show lost writes, double writes and
//! stale reads.
//!
//! A client reads the counter, and saves the next number with the version that it has read. So each number
//! has exactly one writer. A write without a response may or may not have happened.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::kernel::HostId;
use crate::world::World;

const PATH: &str = "/configs/counter";

#[derive(Default)]
pub struct Counter(Mutex<History>);

#[derive(Default)]
struct History {
    /// The write that made each number, as reported to clients.
    writers: BTreeMap<u64, u64>,
    refused: BTreeSet<u64>,
    writes: u64,
    acknowledged: u64,
    reads: u64,
}

impl History {
    fn highest(&self) -> u64 {
        self.writers.keys().next_back().copied().unwrap_or(0)
    }

    fn learn(&mut self, number: u64, write: u64) {
        let first = self.writers.entry(number).or_insert(write);
        assert_eq!(
            *first, write,
            "two writes have made the counter {number}, so one of them is lost"
        );
        assert!(
            !self.refused.contains(&write),
            "write {write} was refused, but has happened"
        );
    }
}

fn labels(number: u64, write: u64) -> Value {
    json!({"number": number.to_string(), "write": write.to_string()})
}

impl Counter {
    pub async fn create(world: &World) -> Arc<Counter> {
        let config = json!({"Name": "counter", "Data": "eA==", "Labels": labels(0, 0)});
        world.call(0, "POST /configs/create", &config).await.unwrap();
        Arc::default()
    }

    /// The acknowledged writes, and the reads.
    pub fn totals(&self) -> (u64, u64) {
        let history = self.0.lock();
        (history.acknowledged, history.reads)
    }

    /// Returns the number and the config, or `None` if the manager does not respond.
    pub async fn read(&self, world: &World, host: HostId) -> Option<(u64, Value)> {
        let least = self.0.lock().highest();
        let response = world.call(host, &format!("GET {PATH}"), &Value::Null).await;
        assert!(
            !response.as_ref().is_err_and(|failure| failure.is_not_found()),
            "h{host} has lost the counter"
        );
        let config = response.ok()?;
        let label = |key: &str| config["Spec"]["Labels"][key].as_str().unwrap().parse().unwrap();
        let number = label("number");
        assert!(
            number >= least,
            "h{host} says that the counter is {number}, but it was {least} before the read"
        );
        let mut history = self.0.lock();
        history.reads += 1;
        history.learn(number, label("write"));
        Some((number, config))
    }

    /// Reads the counter on a random manager, and sometimes counts up.
    pub async fn read_or_increment(self: Arc<Self>, world: Arc<World>) {
        let Some(host) = world.pick(&world.managers()) else {
            return;
        };
        let Some((number, mut config)) = self.read(&world, host).await.filter(|_| world.one_in(2)) else {
            return;
        };
        let write = {
            let mut history = self.0.lock();
            history.writes += 1;
            history.writes
        };
        config["Spec"]["Labels"] = labels(number + 1, write);
        let response = world.save(PATH, &config).await;
        let mut history = self.0.lock();
        match response {
            Ok(_) => {
                history.acknowledged += 1;
                history.learn(number + 1, write);
            }
            // A write that is applied twice gets this response the second time.
            Err(failure) if failure.mentions("out of sequence") => {
                history.refused.insert(write);
                assert_ne!(
                    history.writers.get(&(number + 1)),
                    Some(&write),
                    "write {write} was refused, but has happened"
                );
            }
            Err(_) => {}
        }
    }
}
