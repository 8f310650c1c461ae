//! Clients that read and write registers through all managers, and record their history. A register is a
//! label of a config. An update with `?version=` is a compare-and-set.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use parking_lot::Mutex;
use serde_json::json;
use skep_sim::SeededRng;
use skep_tests::{Node, http};

use crate::linearizability::{self, Event, INITIAL, Operation, Outcome, Value};

const REGISTERS: usize = 3;
/// Each manager has one client for each of these deadlines. The first client gives up early, which cancels
/// its request in the agent. The second waits longer than the agent does, and so gets the agent's own errors.
pub const CLIENT_TIMEOUTS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(30)];
const REQUEST_INTERVAL: Duration = Duration::from_millis(150);

struct Register {
    name: String,
    /// The value and version that were read last, by any client. So clients also try to write where no read
    /// succeeds.
    seen: Mutex<(Value, u64)>,
    history: Mutex<Vec<Operation>>,
}

pub struct Registers {
    registers: Vec<Register>,
    start_time: Instant,
    last_value: AtomicU64,
    /// For each node by its number: when its last committed write began.
    written: Mutex<BTreeMap<usize, Duration>>,
}

impl Registers {
    pub fn create(manager: &Node) -> Result<Registers> {
        let mut registers = Vec::new();
        for number in 0..REGISTERS {
            let name = format!("register{number}");
            let spec = json!({"Name": name, "Labels": {"value": INITIAL.to_string()}, "Data": "eA=="});
            let response = http::request(manager, "POST", "/configs/create", Some(&spec))?;
            ensure!(response.status == 201, "create {name}: {}", response.message()?);
            let seen = content(&http::get(manager, &format!("/configs/{name}"))?)?;
            registers.push(Register {
                name,
                seen: Mutex::new(seen),
                history: Mutex::default(),
            });
        }
        Ok(Registers {
            registers,
            start_time: Instant::now(),
            last_value: AtomicU64::new(INITIAL),
            written: Mutex::default(),
        })
    }

    /// The time by which the history is recorded.
    pub fn now(&self) -> Duration {
        self.start_time.elapsed()
    }

    /// Runs one client until `stop` is set. Fails only for a response that no fault explains.
    pub fn run_client(&self, node: &Node, deadline: Duration, seed: u64, stop: &AtomicBool) -> Result<()> {
        let mut rng = SeededRng::new(seed);
        while !stop.load(Ordering::Relaxed) {
            let register = rng.pick(&self.registers);
            if rng.below(5) < 3 {
                self.read(register, node, deadline)?;
            } else {
                self.swap(register, node, deadline)?;
            }
            std::thread::sleep(REQUEST_INTERVAL);
        }
        Ok(())
    }

    /// Returns whether the read got a response.
    fn read(&self, register: &Register, node: &Node, deadline: Duration) -> Result<bool> {
        let began = self.now();
        let path = format!("/configs/{}", register.name);
        let response = http::request_at(&node.docker_host(), "GET", &path, None, deadline);
        // An agent that is killed may leave a partial response.
        let Some((status, body)) = response
            .ok()
            .and_then(|response| Some((response.status, response.json().ok()?)))
        else {
            return Ok(false);
        };
        if status >= 500 {
            return Ok(false);
        }
        ensure!(status == 200, "GET {path} on {}: {status} {body}", node.name());
        let (value, version) = content(&body)?;
        self.record(register, node, began, Event::Read { value, version });
        *register.seen.lock() = (value, version);
        Ok(true)
    }

    fn swap(&self, register: &Register, node: &Node, deadline: Duration) -> Result<()> {
        let (from, version) = *register.seen.lock();
        let to = self.last_value.fetch_add(1, Ordering::Relaxed) + 1;
        let path = format!("/configs/{}/update?version={version}", register.name);
        let spec = json!({"Name": register.name, "Labels": {"value": to.to_string()}});
        let began = self.now();
        let outcome = match http::request_at(&node.docker_host(), "POST", &path, Some(&spec), deadline) {
            Ok(response) => outcome(response.status, &String::from_utf8_lossy(&response.body))
                .with_context(|| format!("POST {path} on {}", node.name()))?,
            Err(error) if was_not_sent(&error) => return Ok(()),
            Err(_) => Outcome::Unknown,
        };
        self.record(register, node, began, Event::Swap { from, to, outcome });
        if matches!(outcome, Outcome::Done | Outcome::Conflict) {
            let mut written = self.written.lock();
            let last = written.entry(node.number()).or_default();
            *last = began.max(*last);
        }
        Ok(())
    }

    fn record(&self, register: &Register, node: &Node, began: Duration, event: Event) {
        let node = node.number();
        let ended = self.now();
        register.history.lock().push(Operation {
            node,
            began,
            ended,
            event,
        });
    }

    /// The numbers of the managers that have committed a write that began after `since`. A conflict counts,
    /// because it is found only after the commit. On a slow machine, most writes are conflicts.
    pub fn writers_since(&self, since: Duration) -> Vec<usize> {
        let written = self.written.lock();
        let recent = written.iter().filter(|(_, began)| **began > since);
        recent.map(|(node, _)| *node).collect()
    }

    /// Reads all registers, so that the history shows whether the last writes are still there.
    pub fn read_all(&self, node: &Node) -> Result<()> {
        for register in &self.registers {
            let has_response = self.read(register, node, CLIENT_TIMEOUTS[1])?;
            ensure!(has_response, "{} does not serve reads", node.name());
        }
        Ok(())
    }

    /// Checks the history of each register. No client may be running.
    pub fn check(&self) -> Result<()> {
        self.registers.iter().try_for_each(|register| {
            linearizability::check(&register.history.lock()).map_err(|violation| {
                anyhow!(
                    "the history of {} is not linearizable: {violation}",
                    register.name
                )
            })
        })
    }

    /// The operations on all registers.
    pub fn operations(&self) -> Vec<Operation> {
        let histories = self
            .registers
            .iter()
            .map(|register| register.history.lock().clone());
        histories.flatten().collect()
    }

    /// The full history, with one line for each operation.
    pub fn text(&self) -> Result<String> {
        let mut text = String::new();
        for register in &self.registers {
            for operation in register.history.lock().iter() {
                writeln!(text, "{}: {operation}", register.name)?;
            }
        }
        Ok(text)
    }
}

/// The value and the version of a config.
fn content(config: &serde_json::Value) -> Result<(Value, u64)> {
    let value = config["Spec"]["Labels"]["value"]
        .as_str()
        .and_then(|text| text.parse().ok());
    let content = value.zip(config["Version"]["Index"].as_u64());
    content.with_context(|| format!("this is not a register: {config}"))
}

/// Whether no agent listened.
fn was_not_sent(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(
        kind,
        Some(io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
    )
}

/// What the response to a write promises. "No leader" promises that nothing was changed.
fn outcome(status: u16, body: &str) -> Result<Outcome> {
    Ok(match status {
        200 => Outcome::Done,
        _ if body.contains("update out of sequence") => Outcome::Conflict,
        _ if body.contains("does not have a leader") => Outcome::Refused,
        500.. => Outcome::Unknown,
        _ => anyhow::bail!("{status} {body}"),
    })
}
