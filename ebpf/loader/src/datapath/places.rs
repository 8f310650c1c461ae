//! Decides which interfaces get which eBPF program, and replaces the programs of an earlier agent. An upgrade loses no packet and
//! keeps open connections, even if the map layout changes. See `io/attach.rs` for the system calls.
//!
//! Programs with the same layout share their maps and are replaced one by one. Programs with a different layout have their own maps.
//! All interfaces must then switch at once, because a flow's packets and replies may arrive on different interfaces. The new programs
//! are therefore attached in front of the old ones. At first a closed *gate* makes them pass every packet on to the old programs. The
//! gate opens when the new tables are complete. An active flow moves to the new tables with its next packet, and idle flows are
//! copied. Finally, the old programs and their maps are removed.

use std::collections::BTreeSet;

use skep_plumbing::chain;

use super::before::Before;
use super::{Datapath, DatapathError};
use crate::core::uplinks::uplinks;
use crate::io::attach;
use crate::io::object::Program;
use crate::io::place::Place;
use crate::io::{flows, object};
use crate::tables::{SyncReport, Tables};

impl Datapath {
    /// Our programs into all places that have one of this layout; places of interfaces that are gone are swept, and what
    /// another kind of hook holds goes over to `self.hook`.
    pub(super) fn take_over(&mut self) -> Result<(), DatapathError> {
        for placed in attach::placed(&self.pins)? {
            if !attach::replace(&mut self.object, &self.pins, placed)? {
                tracing::debug!(?placed, "the interface of a pin is gone");
                attach::detach(&self.pins, placed)?;
                continue;
            }
            if placed.hook != self.hook {
                self.attach(placed.place)?;
                attach::detach(&self.pins, placed)?;
            }
            self.attached.insert(placed.place);
        }
        if self.before.is_none() {
            for place in self.fixed_places() {
                self.attach(place)?;
                self.attached.insert(place);
            }
            self.maps.open_gate()?;
        }
        Ok(())
    }

    fn attach(&mut self, place: Place) -> Result<(), DatapathError> {
        Ok(attach::attach(&mut self.object, &self.pins, place.by(self.hook))?)
    }

    fn fixed_places(&self) -> BTreeSet<Place> {
        let config = &self.config;
        let overlay =
            [config.vxlan_ifindex, config.tunnel_ifindex].map(|ifindex| (Program::Overlay, ifindex));
        let fixed = overlay.into_iter().chain([(Program::Host, config.host_ifindex)]);
        fixed
            .filter(|(_, ifindex)| *ifindex != 0)
            .map(|(program, ifindex)| Place { program, ifindex })
            .collect()
    }

    fn wanted_places(&self, tables: &Tables) -> BTreeSet<Place> {
        let mut wanted = self.fixed_places();
        wanted.extend(tables.endpoints.iter().filter_map(|e| e.local).map(|l| Place {
            program: Program::Container,
            ifindex: l.ifindex,
        }));
        wanted.extend(uplinks(tables).into_keys().map(|ifindex| Place {
            program: Program::Uplink,
            ifindex,
        }));
        wanted
    }

    /// Finds programs that are no longer attached, so that the next [`Datapath::sync`] attaches them again. A filter is deleted with
    /// its qdisc, and an interface may be re-created with the same index. Containers' interfaces are not checked.
    ///
    /// # Errors
    /// When the kernel refuses the check.
    pub fn verify_attachments(&mut self) -> Result<(), DatapathError> {
        let places = self
            .attached
            .iter()
            .filter(|place| place.program != Program::Container);
        for place in places.copied().collect::<Vec<_>>() {
            if !attach::replace(&mut self.object, &self.pins, place.by(self.hook))? {
                attach::detach(&self.pins, place.by(self.hook))?;
                self.attached.remove(&place);
            }
        }
        Ok(())
    }

    /// Attaches what is wanted; interfaces that cannot be attached stand in the report.
    fn attach_all(&mut self, places: BTreeSet<Place>, report: &mut SyncReport) {
        for place in places {
            if self.attached.contains(&place) {
                continue;
            }
            match self.attach(place) {
                Ok(()) => {
                    self.attached.insert(place);
                    report.attached.push(place.ifindex);
                }
                Err(error) => report.failed.push((place.ifindex, error.to_string())),
            }
        }
    }

    /// Attaches what is wanted and detaches the rest. The tables are complete.
    pub(super) fn place(&mut self, tables: &Tables, report: &mut SyncReport) -> Result<(), DatapathError> {
        let wanted = self.wanted_places(tables);
        if let Some(before) = &self.before {
            // Behind a closed gate only where somebody else works meanwhile.
            let gated = wanted.intersection(&before.places).copied().collect();
            self.attach_all(gated, report);
            self.maps.open_gate()?;
        }
        self.attach_all(wanted.clone(), report);
        let unwanted: Vec<Place> = self.attached.difference(&wanted).copied().collect();
        for place in unwanted {
            attach::detach(&self.pins, place.by(self.hook))?;
            self.attached.remove(&place);
            report.detached.push(place.ifindex);
        }
        Ok(())
    }

    /// Takes what is left of other layouts: their flows, then their places. What fails is tried again with the next sync.
    pub(super) fn leave_other_layouts(&mut self) {
        if self.older.is_empty() {
            return;
        }
        if let Some(before) = &self.before
            && let Err(error) = self.take_flows(before)
        {
            tracing::warn!(error = %chain(&error), "flows of another layout are not copied; their tables stay");
            return;
        }
        self.older.retain(|pins| {
            let errors = attach::sweep(pins);
            for error in &errors {
                tracing::warn!(error = %chain(error), "pins of another version stay");
            }
            !errors.is_empty()
        });
        if self.before.take().is_some()
            && let Err(error) = self.load_again()
        {
            tracing::warn!(error = %chain(&error), "programs go on with a look at tables that are empty");
        }
    }

    fn take_flows(&self, before: &Before) -> Result<(), DatapathError> {
        let layout = before.layout;
        let Some(pins) = before.flows() else {
            tracing::warn!(
                layout,
                "flows of this layout are not known to this version: they end"
            );
            return Ok(());
        };
        let tables = self.flow_tables()?;
        let taken = flows::take(pins, &tables.established, &tables.half_open)?;
        tracing::info!(layout, ?taken, "flows of another layout taken over");
        Ok(())
    }

    /// The same programs without what they needed for the change, and by the hook that was asked for.
    fn load_again(&mut self) -> Result<(), DatapathError> {
        self.object = object::load(&self.source(), &self.constants)?;
        if self.has_ipv6 {
            object::load_v6(&mut self.object, &self.pins)?;
        }
        self.hook = self.asked;
        self.take_over()
    }
}
