//! Measures the memory of each proxy in three cases: before the first request, with 9,000 idle connections, and with 5,000 routes.

use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use skep_tests::until;

use super::place::Places;
use super::report::{CONNECTIONS, IDLE, ROUTES, Row};

/// Where a process may open 20,000 files, no proxy takes many more: each connection may need one to a task.
const COUNT: usize = 9000;
const PATIENCE: Duration = Duration::from_secs(60);

/// Clients that have had an answer and ask no more; they end when this is dropped.
struct Idle(Child);

pub fn measure(places: &Places, sides: &[&'static str]) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let [few, many] = &places.places;
    for (at, side) in sides.iter().enumerate() {
        rows.push(Row::new(IDLE, side, few.memory(at)?));
        rows.push(Row::new(ROUTES, side, many.memory(at)?));
    }
    for (at, side) in sides.iter().enumerate() {
        let _idle = Idle::start(places, &few.url(at, false, ""))?;
        until(&format!("{COUNT} connections with {side}"), PATIENCE, || {
            Ok((few.connections(at)? == COUNT).then_some(()))
        })?;
        // The last ones get their answers.
        std::thread::sleep(Duration::from_secs(1));
        rows.push(Row::new(CONNECTIONS, side, few.memory(at)?));
    }
    Ok(rows)
}

impl Idle {
    fn start(places: &Places, url: &str) -> Result<Self> {
        // The second request of each comes after 1,000 seconds. Not all connect at once, or some would wait for a second attempt.
        let client = [
            "h2load",
            "--h1",
            &format!("--clients={COUNT}"),
            &format!("--requests={}", 2 * COUNT),
            "--rps=0.001",
            "--rate=50",
            "--rate-period=10ms",
            url,
        ];
        let mut command = places.client(&client);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Self(command.spawn().context("start h2load")?))
    }
}

impl Drop for Idle {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("end of idle clients: {error}");
        }
    }
}
