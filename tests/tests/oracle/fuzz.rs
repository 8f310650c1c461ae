//! Sends random API requests, many of them invalid, to Docker's Swarm and to Skep. Skep may return 5xx only
//! where Swarm does. It must not hang, cut a connection, or change anything when it rejects a request.
//!
//! The requests follow the API's schema (`schema.json`, the swarm paths of version 1.41). `generator.rs`
//! generates requests that name existing objects, and schemathesis generates the rest.
//!
//! Every run makes the same requests, so that a new failure comes from a change of the code. `SKEP_FUZZ_SEED`
//! selects other requests, and `SKEP_FUZZ_REQUESTS` lets `generator.rs` make more.

mod generator;

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use serde_json::{Value, json};
use skep_tests::{command, tools};

use super::http::RESET;
use super::random::Random;
use super::side::Side;
use super::{DIRECTORY, Fixture, read};
use generator::RequestGenerator;

const SEED: u32 = 1;
/// The number of requests of our own generator. With a time limit, a faster machine would send other requests.
const REQUESTS: usize = 600;
/// The number of valid requests that schemathesis generates for each operation. It generates as many invalid
/// ones.
const CASES_PER_OPERATION: u32 = 4;
/// Only ends a generator that hangs. Generation needs the CPU, and gets a small share of it beside other layers.
const GENERATION_TIMEOUT: Duration = Duration::from_mins(20);
/// The run stops after this many failures.
const MAX_FAILURES: usize = 10;
/// Paths that would destroy the swarm, for example by a forced init.
const EXCLUDED_PATHS: &[&str] = &["/swarm/init", "/swarm/leave", "/swarm/unlock", "/networks/prune"];

/// A request. It is the same for both sides, except for values that are looked up on each side.
#[derive(Deserialize)]
struct Request {
    method: String,
    path: String,
    body: Option<String>,
}

/// The findings so far.
struct FuzzRun<'a> {
    fixture: &'a Fixture,
    count: usize,
    wrong: Vec<String>,
    /// How often the two sides responded differently, with an example.
    statuses: BTreeMap<String, (usize, String)>,
}

pub fn seed() -> u32 {
    let given = std::env::var("SKEP_FUZZ_SEED").ok();
    let seed = given.and_then(|text| text.parse().ok());
    seed.unwrap_or(SEED)
}

fn schema() -> Result<Value> {
    serde_json::from_str(&read("schema.json")?).context("schema.json")
}

/// Sends the requests of our own generator.
pub fn run(fixture: &Fixture) -> Result<()> {
    let given = std::env::var("SKEP_FUZZ_REQUESTS").ok();
    let requests = given.and_then(|text| text.parse().ok()).unwrap_or(REQUESTS);
    let seed = seed();
    println!("repeat it by SKEP_FUZZ_SEED={seed} SKEP_FUZZ_REQUESTS={requests}");
    let schema = schema()?;
    let mut generator = RequestGenerator {
        random: Random::new(seed.into()),
        schema: &schema,
    };
    let mut fuzz_run = FuzzRun::new(fixture);
    while fuzz_run.count < requests && fuzz_run.wrong.len() < MAX_FAILURES {
        fuzz_run.send(&generator.request()?)?;
    }
    fuzz_run.end(seed)
}

/// Sends the requests that schemathesis generates.
pub fn schemathesis(fixture: &Fixture) -> Result<()> {
    tools::require()?;
    let seed = seed();
    println!("repeat it by SKEP_FUZZ_SEED={seed}");
    let mut generator = Command::new(tools::python());
    // The order of Python's sets depends on this seed, which is random by default.
    generator.env("PYTHONHASHSEED", "0");
    generator.current_dir(DIRECTORY).args([
        "cases.py",
        "schema.json",
        &seed.to_string(),
        &CASES_PER_OPERATION.to_string(),
    ]);
    let lines = command::run(&mut generator, GENERATION_TIMEOUT)?.ok()?;
    let mut fuzz_run = FuzzRun::new(fixture);
    for line in lines.lines() {
        let request: Request = serde_json::from_str(line).with_context(|| line.to_string())?;
        if !EXCLUDED_PATHS.contains(&without_query(&request.path)) && fuzz_run.wrong.len() < MAX_FAILURES {
            fuzz_run.send(&request)?;
        }
    }
    fuzz_run.end(seed)
}

impl<'a> FuzzRun<'a> {
    fn new(fixture: &'a Fixture) -> Self {
        Self {
            fixture,
            count: 0,
            wrong: Vec::new(),
            statuses: BTreeMap::new(),
        }
    }

    /// Sends a request to both sides, and checks the results.
    fn send(&mut self, request: &Request) -> Result<()> {
        let swarm = &self.fixture.swarm;
        let skep = &self.fixture.skep;
        if self.count.is_multiple_of(50) {
            self.fixture.both(base)?;
        }
        self.count += 1;
        let body = request.body.as_deref().unwrap_or("");
        let shown = format!("{} {} {body}", request.method, request.path);
        let before = state(skep)?;
        let (status, text) = send(skep, request).with_context(|| shown.clone())?;
        let after = state(skep)?;
        // dockerd 20.10 panics on some requests, which closes the connection.
        let of_swarm = send(swarm, request).map_or(599, |reply| reply.0);
        if status == RESET {
            self.wrong.push(format!("the connection was cut: {shown}"));
        }
        if status >= 400 && before != after {
            let line = format!("was rejected with {status} and changed the state: {shown}");
            self.wrong.push(line);
        }
        let unbuilt = status == 501 && text.contains("not supported by Skep");
        if status >= 500 && of_swarm < 500 && !unbuilt {
            self.wrong
                .push(format!("{status} ({text}), Swarm {of_swarm}: {shown}"));
        }
        if status != of_swarm {
            let path = without_query(&request.path);
            let key = format!("{} {path}: Swarm {of_swarm}, Skep {status}", request.method);
            let entry = self.statuses.entry(key);
            entry.or_insert_with(|| (0, format!("{text} {shown}"))).0 += 1;
        }
        Ok(())
    }

    fn end(self, seed: u32) -> Result<()> {
        println!("{} requests; other statuses than Swarm's:", self.count);
        for (key, (times, example)) in &self.statuses {
            let example: String = example.chars().take(600).collect();
            println!("{times:>5} {key}\n        {example}");
        }
        self.fixture.both(Side::clean)?;
        if !self.wrong.is_empty() {
            bail!("seed {seed}:\n{}", self.wrong.join("\n"));
        }
        Ok(())
    }
}

fn without_query(path: &str) -> &str {
    path.split('?').next().unwrap_or(path)
}

/// Creates the objects that requests refer to. It does not matter if they already exist.
fn base(side: &Side) -> Result<()> {
    let objects = [
        (
            "services",
            json!({"Name": "base", "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}}, "Mode": {"Replicated": {"Replicas": 0}}}),
        ),
        (
            "networks",
            json!({"Name": "base", "Driver": "overlay", "CheckDuplicate": true}),
        ),
        ("secrets", json!({"Name": "base", "Data": "eA=="})),
        ("configs", json!({"Name": "base", "Data": "eA=="})),
    ];
    for (kind, body) in objects {
        side.request("POST", &format!("/{kind}/create"), Some(&body.to_string()))?;
    }
    Ok(())
}

/// Sends the request, and removes what it created.
fn send(side: &Side, request: &Request) -> Result<(u16, String)> {
    let reply = side.request(&request.method, &request.path, request.body.as_deref())?;
    if reply.status == 201 {
        let created: Value = serde_json::from_str(&reply.body).unwrap_or_default();
        let id = created["ID"].as_str().or(created["Id"].as_str()).unwrap_or("");
        let kind = request.path.split('/').nth(1).unwrap_or("");
        side.request("DELETE", &format!("/{kind}/{id}"), None)?;
    }
    Ok((reply.status, reply.body))
}

/// Returns what a rejected request must not change: the objects and their versions.
fn state(side: &Side) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for path in [
        "/services",
        "/secrets",
        "/configs",
        "/networks?filters={\"scope\":[\"swarm\"]}",
        "/nodes",
        "/swarm",
    ] {
        let reply = side.request("GET", path, None)?;
        let value: Value =
            serde_json::from_str(&reply.body).with_context(|| format!("{path}: {}", reply.body))?;
        let list = value.as_array().cloned().unwrap_or_else(|| vec![value]);
        let mut lines: Vec<String> = list
            .iter()
            .map(|object| format!("{path} {} {} {}", object["ID"], object["Id"], object["Spec"]))
            .collect();
        lines.sort();
        all.extend(lines);
    }
    Ok(all)
}
