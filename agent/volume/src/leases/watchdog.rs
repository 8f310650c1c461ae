//! `skep volume watchdog`: the process that renews this node's leases, and freezes the tasks of an expired
//! lease. It needs neither the agent nor a manager. It exits when no lease is left, or when a newer agent
//! needs to replace it.
//!
//! Three loops run side by side, so that neither a slow disk nor a hanging Docker Engine delays a freeze.

mod system_io;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_common::blocking::blocking;
use skep_model::LeaseId;
use skep_orchestrator::volume::replication::lease::key_for;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::core::lease_holder::{LeaseClient, Verdict};
use super::core::message::{MAX_PACKET_BYTES, Message};
use super::watchdog_files::{Epochs, Files, WatchdogConfig, WatchdogState};
use crate::freezer;
use system_io::{Host, System};

/// How often the leases are renewed and enforced. A machine that wakes from a pause freezes its tasks after
/// about this time.
const TICK_INTERVAL: Duration = Duration::from_millis(400);
/// How often the Engine is polled for the containers while renewals succeed. While renewals fail, the Engine
/// is polled at each tick.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

struct Watchdog<'a, H> {
    host: &'a H,
    files: Files,
    /// See [`Message::run_id`].
    run_id: u64,
    config: RefCell<WatchdogConfig>,
    clients: RefCell<BTreeMap<LeaseId, LeaseClient>>,
    /// The last known freezer files of each lease's containers.
    freezer_files: RefCell<BTreeMap<LeaseId, Vec<PathBuf>>>,
}

/// Runs the watchdog process.
///
/// # Errors
/// Fails if the watchdog cannot start. Containers that an earlier watchdog has frozen stay frozen, and the
/// agent starts another watchdog.
pub async fn run(state_dir: &Path, run_dir: &Path) -> anyhow::Result<()> {
    let files = Files::new(state_dir, run_dir);
    let Some(_lock) = files.lock()? else { return Ok(()) };
    let host = System::new(files.config()?.engine_socket).await?;
    run_on(&host, files).await
}

async fn run_on(host: &impl Host, files: Files) -> anyhow::Result<()> {
    let config = files.config()?;
    let armed = files.armed()?;
    let state = files.state()?;
    let watchdog = Watchdog {
        host,
        files,
        run_id: rand::random(),
        config: RefCell::default(),
        clients: RefCell::default(),
        freezer_files: RefCell::new(state.freezer_files.clone()),
    };
    watchdog.apply_config(config, &armed);
    tokio::select! {
        ended = watchdog.enforce(state) => ended,
        () = watchdog.sync_files(armed) => Ok(()),
        ended = watchdog.discover_containers() => ended,
    }
}

impl<H: Host> Watchdog<'_, H> {
    fn apply_config(&self, config: WatchdogConfig, armed: &Epochs) {
        let mut clients = self.clients.borrow_mut();
        clients.retain(|id, _| config.leases.contains_key(id));
        for (id, lease) in &config.leases {
            let new = || LeaseClient::new(lease.assignment.clone(), self.run_id, armed.get(id).copied());
            clients
                .entry(id.clone())
                .or_insert_with(new)
                .adopt(&lease.assignment);
        }
        self.config.replace(config);
    }

    /// At each tick, stores which epoch of each lease this watchdog enforces, and reloads the config. Returns
    /// when the config is from another version of Skep.
    async fn sync_files(&self, mut stored: Epochs) {
        loop {
            sleep(TICK_INTERVAL).await;
            let armed = |(id, client): (&LeaseId, &LeaseClient)| Some((id.clone(), client.armed()?));
            let armed: Epochs = self.clients.borrow().iter().filter_map(armed).collect();
            let files = self.files.clone();
            let new = Some(armed.clone()).filter(|armed| *armed != stored && !armed.is_empty());
            let (written, config) =
                blocking(move || (new.map(|new| files.write_armed(&new)), files.config())).await;
            match written {
                Some(Ok(())) => stored = armed,
                Some(Err(error)) => log_error(&error.into()),
                None => {}
            }
            match config {
                Ok(config) if !config.leases.is_empty() && config.version != skep_common::version::get() => {
                    return;
                }
                Ok(config) => self.apply_config(config, &stored),
                Err(error) => log_error(&error.into()),
            }
        }
    }

    async fn discover_containers(&self) -> anyhow::Result<()> {
        let mut searched: Option<(Instant, WatchdogConfig)> = None;
        loop {
            let config = self.config.borrow().clone();
            let now = self.host.now()?;
            let is_healthy = |client: &LeaseClient| {
                let is_renewed = client.renewed_at().is_some_and(|at| now < at + 5 * TICK_INTERVAL);
                client.verdict(now) == Verdict::Run && (is_renewed || client.armed().is_none())
            };
            let is_fresh = searched
                .as_ref()
                .is_some_and(|(at, last_config)| at.elapsed() < DISCOVERY_INTERVAL && *last_config == config);
            if !is_fresh || !self.clients.borrow().values().all(is_healthy) {
                self.freezer_files
                    .borrow_mut()
                    .retain(|id, _| config.leases.contains_key(id));
                for (id, lease) in &config.leases {
                    match self.host.find_freezer_files(lease).await {
                        Ok(found) => self.update_freezer_files(id, found, self.host.now()?),
                        Err(error) if !is_fresh => log_error(&error),
                        Err(_) => {}
                    }
                }
                searched = Some((
                    searched
                        .filter(|_| is_fresh)
                        .map_or_else(Instant::now, |(at, _)| at),
                    config,
                ));
            }
            sleep(TICK_INTERVAL / 2).await;
        }
    }

    /// Updates the list of cgroup freezer files for a lease's containers. While the lease's tasks must not
    /// run, no file is removed from the list, because its container would then be thawed. This matters when a
    /// user pauses a container, because `found` omits paused containers.
    fn update_freezer_files(&self, id: &LeaseId, mut found: Vec<PathBuf>, now: Duration) {
        let clients = self.clients.borrow();
        let mut freezer_files = self.freezer_files.borrow_mut();
        let known = freezer_files.entry(id.clone()).or_default();
        if clients
            .get(id)
            .is_some_and(|client| client.verdict(now) != Verdict::Run)
        {
            found.retain(|freezer_file| !known.contains(freezer_file));
            known.extend(found);
        } else {
            *known = found;
        }
    }

    /// Renews the leases and applies their verdicts. Returns when no lease is left, and nothing is frozen.
    async fn enforce(&self, mut state: WatchdogState) -> anyhow::Result<()> {
        let mut ticks = interval(TICK_INTERVAL);
        let mut packet = [0; MAX_PACKET_BYTES];
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => self.renew()?,
                Ok(length) = self.host.receive(&mut packet) => self.handle_response(&packet[..length], self.host.now()?),
            }
            self.apply_verdicts(&mut state, self.host.now()?);
            if self.clients.borrow().is_empty() && state.frozen.is_empty() {
                return Ok(());
            }
        }
    }

    fn renew(&self) -> anyhow::Result<()> {
        for client in self.clients.borrow().values() {
            for (id, address) in &client.assignment().witnesses {
                let packet = client
                    .renewal(id, self.host.now()?)
                    .seal(&key_for(&client.assignment().terms, &id.as_str().into()));
                // A witness that was removed from the swarm has no address.
                if let Ok(address) = address.parse() {
                    self.host.send(&packet, address);
                }
            }
        }
        Ok(())
    }

    fn handle_response(&self, packet: &[u8], now: Duration) {
        let mut clients = self.clients.borrow_mut();
        let key_of = |response: &Message| {
            Some(key_for(
                &clients.get(&response.lease_id)?.assignment().terms,
                &response.witness_id.as_str().into(),
            ))
        };
        if let Some(response) = Message::open(packet, key_of)
            && let Some(client) = clients.get_mut(&response.lease_id)
        {
            client.handle_response(response, now);
        }
    }

    /// Applies the verdicts. Repeats each freeze, because a user or the end of a backup may thaw a container.
    fn apply_verdicts(&self, state: &mut WatchdogState, now: Duration) {
        let (clients, freezer_files) = (self.clients.borrow(), self.freezer_files.borrow().clone());
        let files_with_verdict = |verdict| -> BTreeSet<PathBuf> {
            let chosen = clients
                .iter()
                .filter(|(_, client)| client.verdict(now) == verdict);
            chosen
                .filter_map(|(id, _)| freezer_files.get(id))
                .flatten()
                .cloned()
                .collect()
        };
        let mut frozen = files_with_verdict(Verdict::Freeze);
        let to_kill = files_with_verdict(Verdict::Kill);
        let expiring = clients.iter().filter(|(_, client)| client.is_expiring(now));
        let expiring = expiring
            .map(|(id, client)| (id.clone(), client.assignment().terms.epoch))
            .collect();
        let save_state = |state: &WatchdogState| {
            self.files
                .write_state(state)
                .unwrap_or_else(|error| log_error(&error.into()))
        };
        // Save the state before freezing, so that the next watchdog knows of each container that may be
        // frozen.
        if !frozen.is_subset(&state.frozen) {
            save_state(&WatchdogState {
                frozen: &frozen | &state.frozen,
                ..state.clone()
            });
        }
        let mut results: Vec<_> = frozen
            .iter()
            .map(|freezer_file| freezer::set_frozen(freezer_file, true))
            .collect();
        results.extend(to_kill.iter().map(|freezer_file| freezer::kill(freezer_file)));
        for freezer_file in &state.frozen - &frozen {
            if let Err(error) = freezer::set_frozen(&freezer_file, false) {
                results.push(Err(error));
                // Thawing failed. Keep the container in the frozen set, so that the next tick tries to thaw
                // it again.
                frozen.insert(freezer_file);
            }
        }
        results
            .into_iter()
            .filter_map(Result::err)
            .for_each(|error| log_error(&error.into()));
        if frozen != state.frozen {
            log(format!(
                "containers that are frozen because their lease has run out: {}",
                frozen.len()
            ));
        }
        let new = WatchdogState {
            freezer_files,
            frozen,
            expiring,
        };
        if new != *state {
            save_state(&new);
            *state = new;
        }
    }
}

fn log_error(error: &anyhow::Error) {
    log(format!("{error:#}"));
}

/// Logs from a separate thread. The watchdog shares the agent's journal, and a journal that hangs or is gone
/// must not stop the watchdog.
fn log(text: String) {
    tokio::task::spawn_blocking(move || writeln!(std::io::stderr(), "skep volume watchdog: {text}"));
}
