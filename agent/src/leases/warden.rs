//! `skep volume warden`: the process that renews this node's leases, and freezes the tasks of a lease that has run out. It needs neither
//! the agent nor a manager. It exits when no lease is left, and when a newer agent is to replace it.
//!
//! Three loops run side by side, so that neither a slow disk nor a hanging Docker Engine delays a freeze.

mod host;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_swarm::core::volume_copies::lease::key_for;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::core::message::{LONGEST, Message};
use super::core::tenancy::{Tenancy, Verdict};
use super::orders::{Epochs, Files, Notes, Orders};
use crate::backups::freeze;
use crate::io::blocking::blocking;
use host::{Host, System};

/// How often the leases are renewed and enforced. A machine that wakes from a pause freezes its tasks after about this time.
const TICK: Duration = Duration::from_millis(400);
/// How often the Engine is asked for the containers while the renewals succeed. When they stop, it is asked at each tick.
const SEARCH: Duration = Duration::from_secs(5);

struct Warden<'a, H> {
    host: &'a H,
    files: Files,
    /// See [`Message::run`].
    run: u64,
    orders: RefCell<Orders>,
    tenancies: RefCell<BTreeMap<String, Tenancy>>,
    /// The freezers of each lease's containers, as far as the Engine has ever told.
    switches: RefCell<BTreeMap<String, Vec<PathBuf>>>,
}

/// # Errors
/// The warden cannot begin. What an earlier warden has frozen stays frozen, and the agent starts another warden.
pub async fn run(state_dir: &Path, run_dir: &Path) -> anyhow::Result<()> {
    let files = Files::new(state_dir, run_dir);
    let Some(_lock) = files.lock()? else { return Ok(()) };
    let host = System::new(files.orders()?.engine_socket).await?;
    run_on(&host, files).await
}

async fn run_on(host: &impl Host, files: Files) -> anyhow::Result<()> {
    let orders = files.orders()?;
    let armed = files.armed()?;
    let notes = files.notes()?;
    let warden = Warden {
        host,
        files,
        run: rand::random(),
        orders: RefCell::default(),
        tenancies: RefCell::default(),
        switches: RefCell::new(notes.switches.clone()),
    };
    warden.follow(orders, &armed);
    tokio::select! {
        ended = warden.enforce(notes) => ended,
        () = warden.keep_files(armed) => Ok(()),
        ended = warden.search() => ended,
    }
}

impl<H: Host> Warden<'_, H> {
    fn follow(&self, orders: Orders, armed: &Epochs) {
        let mut tenancies = self.tenancies.borrow_mut();
        tenancies.retain(|id, _| orders.leases.contains_key(id));
        for (id, order) in &orders.leases {
            let new = || Tenancy::new(order.item.clone(), self.run, armed.get(id).copied());
            tenancies.entry(id.clone()).or_insert_with(new).adopt(&order.item);
        }
        self.orders.replace(orders);
    }

    /// Ends when the orders are from another version of Skep.
    async fn keep_files(&self, mut stored: Epochs) {
        loop {
            sleep(TICK).await;
            let armed = |(id, tenancy): (&String, &Tenancy)| Some((id.clone(), tenancy.armed()?));
            let armed: Epochs = self.tenancies.borrow().iter().filter_map(armed).collect();
            let (files, new) = (
                self.files.clone(),
                Some(armed.clone()).filter(|armed| *armed != stored && !armed.is_empty()),
            );
            let (written, orders) =
                blocking(move || (new.map(|new| files.write_armed(&new)), files.orders())).await;
            match written {
                Some(Ok(())) => stored = armed,
                Some(Err(error)) => complain(&error.into()),
                None => {}
            }
            match orders {
                Ok(orders) if !orders.leases.is_empty() && orders.version != env!("CARGO_PKG_VERSION") => {
                    return;
                }
                Ok(orders) => self.follow(orders, &stored),
                Err(error) => complain(&error.into()),
            }
        }
    }

    async fn search(&self) -> anyhow::Result<()> {
        let mut searched: Option<(Instant, Orders)> = None;
        loop {
            let (orders, now) = (self.orders.borrow().clone(), self.host.now()?);
            let is_well = |tenancy: &Tenancy| {
                let is_renewed = tenancy.renewed_at().is_some_and(|at| now < at + 5 * TICK);
                tenancy.verdict(now) == Verdict::Run && (is_renewed || tenancy.armed().is_none())
            };
            let is_fresh = searched
                .as_ref()
                .is_some_and(|(at, known)| at.elapsed() < SEARCH && *known == orders);
            if !is_fresh || !self.tenancies.borrow().values().all(is_well) {
                self.switches
                    .borrow_mut()
                    .retain(|id, _| orders.leases.contains_key(id));
                for (id, order) in &orders.leases {
                    match self.host.find_switches(order).await {
                        Ok(found) => drop(self.switches.borrow_mut().insert(id.clone(), found)),
                        Err(error) if !is_fresh => complain(&error),
                        Err(_) => {}
                    }
                }
                searched = Some((
                    searched
                        .filter(|_| is_fresh)
                        .map_or_else(Instant::now, |(at, _)| at),
                    orders,
                ));
            }
            sleep(TICK / 2).await;
        }
    }

    /// Ends when no lease is left.
    async fn enforce(&self, mut notes: Notes) -> anyhow::Result<()> {
        let (mut ticks, mut packet) = (interval(TICK), [0; LONGEST]);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => self.renew()?,
                Ok(length) = self.host.receive(&mut packet) => self.hear(&packet[..length], self.host.now()?),
            }
            self.carry_out(&mut notes, self.host.now()?);
            if self.tenancies.borrow().is_empty() {
                return Ok(());
            }
        }
    }

    fn renew(&self) -> anyhow::Result<()> {
        for tenancy in self.tenancies.borrow().values() {
            for (id, address) in &tenancy.item().witnesses {
                let packet = tenancy
                    .renewal(id, self.host.now()?)
                    .seal(&key_for(&tenancy.item().terms, id));
                // A witness that was removed from the swarm has no address.
                if let Ok(address) = address.parse() {
                    self.host.send(&packet, address);
                }
            }
        }
        Ok(())
    }

    fn hear(&self, packet: &[u8], now: Duration) {
        let mut tenancies = self.tenancies.borrow_mut();
        let key_of = |answer: &Message| {
            Some(key_for(
                &tenancies.get(&answer.lease_id)?.item().terms,
                &answer.witness_id,
            ))
        };
        if let Some(answer) = Message::open(packet, key_of)
            && let Some(tenancy) = tenancies.get_mut(&answer.lease_id)
        {
            tenancy.hear(answer, now);
        }
    }

    /// Freezes again and again, because the end of a backup or a user may thaw a container.
    fn carry_out(&self, notes: &mut Notes, now: Duration) {
        let (tenancies, switches) = (self.tenancies.borrow(), self.switches.borrow().clone());
        let with = |verdict| -> BTreeSet<PathBuf> {
            let chosen = tenancies
                .iter()
                .filter(|(_, tenancy)| tenancy.verdict(now) == verdict);
            chosen
                .filter_map(|(id, _)| switches.get(id))
                .flatten()
                .cloned()
                .collect()
        };
        let (frozen, doomed) = (with(Verdict::Freeze), with(Verdict::Kill));
        let starving = tenancies.iter().filter(|(_, tenancy)| tenancy.is_starving(now));
        let starving = starving
            .map(|(id, tenancy)| (id.clone(), tenancy.item().terms.epoch))
            .collect();
        let note = |notes: &Notes| {
            self.files
                .write_notes(notes)
                .unwrap_or_else(|error| complain(&error.into()))
        };
        // The next warden must know of each container that may be frozen.
        if !frozen.is_subset(&notes.frozen) {
            note(&Notes {
                frozen: &frozen | &notes.frozen,
                ..notes.clone()
            });
        }
        let mut results: Vec<_> = frozen.iter().map(|switch| freeze::set(switch, true)).collect();
        results.extend(doomed.iter().map(|switch| freeze::kill(switch)));
        results.extend(
            notes
                .frozen
                .difference(&frozen)
                .map(|switch| freeze::set(switch, false)),
        );
        results
            .into_iter()
            .filter_map(Result::err)
            .for_each(|error| complain(&error.into()));
        if frozen != notes.frozen {
            log(format!(
                "containers that are frozen because their lease has run out: {}",
                frozen.len()
            ));
        }
        let new = Notes {
            switches,
            frozen,
            starving,
        };
        if new != *notes {
            note(&new);
            *notes = new;
        }
    }
}

fn complain(error: &anyhow::Error) {
    log(format!("{error:#}"));
}

/// The warden shares the agent's journal. A journal that hangs or is gone must not stop the warden.
fn log(text: String) {
    tokio::task::spawn_blocking(move || writeln!(std::io::stderr(), "skep volume warden: {text}"));
}
