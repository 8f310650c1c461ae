//! Measures the memory of each proxy in three cases: before the first request, with many idle connections,
//! and with 5,000 routes.

use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::resource::{Resource, getrlimit};
use skep_tests::until;

use super::report::{MEMORY_CONNECTIONS, MEMORY_IDLE, MEMORY_ROUTES, Row};
use super::testbed::Testbed;

/// The number of idle connections, if the open file limit allows it.
const MAX_CONNECTIONS: u64 = 9000;
/// The client opens this many connections at a time.
const BATCH_SIZE: u64 = 50;
/// The gateway derives its client capacity from the open file limit. It closes idle connections early once
/// half of that capacity is used, and requests in flight count too.
const FILES_PER_CONNECTION: u64 = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Clients that stay connected after one response. They are killed on drop.
struct IdleClients(Child);

/// Returns how many idle connections this machine allows, and a note about it for the report.
pub fn connection_count(smoke: bool) -> Result<(u64, String)> {
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE).context("read the limit of open files")?;
    let wanted = if smoke { BATCH_SIZE } else { MAX_CONNECTIONS };
    let count = wanted.min(files / FILES_PER_CONNECTION);
    let reason = match count < wanted {
        true => format!(" instead of {wanted}, because a process may open only {files} files (ulimit -Hn)"),
        false => String::new(),
    };
    Ok((
        count,
        format!("Each proxy gets {count} idle connections{reason}."),
    ))
}

pub fn measure(testbed: &Testbed, count: u64) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let sides = testbed.proxy_names;
    let [few, many] = &testbed.groups;
    for (index, side) in sides.iter().enumerate() {
        rows.push(Row::new(MEMORY_IDLE, side, few.memory(index)?));
        rows.push(Row::new(MEMORY_ROUTES, side, many.memory(index)?));
    }
    rows.extend(testbed.for_each_proxy(|index| {
        let side = sides[index];
        let _idle = IdleClients::start(testbed, &few.url(index, false, ""), count)?;
        until(&format!("{count} connections with {side}"), TIMEOUT, || {
            Ok((few.connections(index)? as u64 == count).then_some(()))
        })?;
        // Wait for the last clients to receive their responses.
        std::thread::sleep(Duration::from_secs(1));
        Ok(Row::new(MEMORY_CONNECTIONS, side, few.memory(index)?))
    })?);
    Ok(rows)
}

impl IdleClients {
    fn start(testbed: &Testbed, url: &str, count: u64) -> Result<Self> {
        // Each client sends its second request after 1,000 seconds. Clients connect in batches, or some would
        // have to retry.
        let client = [
            "h2load",
            "--h1",
            &format!("--clients={count}"),
            &format!("--requests={}", 2 * count),
            "--rps=0.001",
            &format!("--rate={BATCH_SIZE}"),
            "--rate-period=10ms",
            url,
        ];
        let mut command = testbed.client_command(&client);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Self(command.spawn().context("start h2load")?))
    }
}

impl Drop for IdleClients {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("stopping idle clients: {error}");
        }
    }
}
