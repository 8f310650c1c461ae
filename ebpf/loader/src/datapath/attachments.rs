//! Decides which interfaces get which eBPF program, and replaces the programs of an earlier agent. An upgrade
//! loses no packet and keeps open connections, even if the map layout changes. See `io/attach.rs` for the
//! system calls.
//!
//! Programs with the same layout share their maps and are replaced one by one. Programs with a different
//! layout share only the inherited maps, such as the flow tables. All interfaces must then switch at once,
//! because a flow's packets and replies may arrive on different interfaces. The new programs are therefore
//! attached in front of the old ones. At first a closed *gate* makes them pass every packet on to the old
//! programs. The gate opens when the new tables are complete. Finally, the old programs and their pins are
//! removed.

use std::collections::BTreeSet;

use skep_common::chain;

use super::{Datapath, DatapathError, source};
use crate::core::uplink_map::uplinks;
use crate::io::attach;
use crate::io::attach_point::AttachPoint;
use crate::io::program_loader::{self, Program};
use crate::tables::{SyncReport, Tables};

impl Datapath {
    /// Replaces the attached programs that have this build's map layout. Removes the pins of deleted
    /// interfaces. Programs on another hook are moved to `self.hook`.
    pub(super) fn take_over(&mut self) -> Result<(), DatapathError> {
        for attachment in attach::attachments(&self.pins)? {
            if !attach::replace(&mut self.object, &self.pins, attachment)? {
                tracing::debug!(placed = ?attachment, "the interface of a pin is gone");
                attach::detach(&self.pins, attachment)?;
                continue;
            }
            if attachment.hook != self.hook {
                self.attach(attachment.point)?;
                attach::detach(&self.pins, attachment)?;
            }
            self.attached.insert(attachment.point);
        }
        if self.previous.is_none() {
            for point in self.fixed_points() {
                self.attach(point)?;
                self.attached.insert(point);
            }
            self.maps.open_gate()?;
        }
        Ok(())
    }

    fn attach(&mut self, point: AttachPoint) -> Result<(), DatapathError> {
        let attachment = point.with_hook(self.hook);
        Ok(attach::attach(&mut self.object, &self.pins, attachment)?)
    }

    fn fixed_points(&self) -> BTreeSet<AttachPoint> {
        let config = &self.config;
        let overlay =
            [config.vxlan_ifindex, config.tunnel_ifindex].map(|ifindex| (Program::Overlay, ifindex));
        let fixed = overlay.into_iter().chain([(Program::Host, config.host_ifindex)]);
        fixed
            .filter(|(_, ifindex)| *ifindex != 0)
            .map(|(program, ifindex)| AttachPoint { program, ifindex })
            .collect()
    }

    fn desired_points(&self, tables: &Tables) -> BTreeSet<AttachPoint> {
        let mut desired = self.fixed_points();
        let local = tables.endpoints.iter().filter_map(|endpoint| endpoint.local);
        desired.extend(local.map(|local| AttachPoint {
            program: Program::Container,
            ifindex: local.ifindex,
        }));
        desired.extend(uplinks(tables).into_keys().map(|ifindex| AttachPoint {
            program: Program::Uplink,
            ifindex,
        }));
        desired.extend(tables.gwbridge.as_ref().map(|bridge| AttachPoint {
            program: Program::BridgePort,
            ifindex: bridge.port_ifindex,
        }));
        desired
    }

    /// Finds programs that are no longer attached, so that the next [`Datapath::sync`] attaches them again. A
    /// program is lost if the qdisc of its tc filter is deleted, or if its interface is re-created with the
    /// same index. Containers' interfaces are not checked. Returns the number of lost programs.
    ///
    /// # Errors
    /// When the kernel refuses the check.
    pub fn verify_attachments(&mut self) -> Result<usize, DatapathError> {
        let before = self.attached.len();
        let points = self
            .attached
            .iter()
            .filter(|point| point.program != Program::Container);
        for point in points.copied().collect::<Vec<_>>() {
            if !attach::replace(&mut self.object, &self.pins, point.with_hook(self.hook))? {
                attach::detach(&self.pins, point.with_hook(self.hook))?;
                self.attached.remove(&point);
            }
        }
        Ok(before - self.attached.len())
    }

    /// Attaches the missing programs, and adds failures to the report.
    fn attach_all(&mut self, points: BTreeSet<AttachPoint>, report: &mut SyncReport) {
        for point in points {
            if self.attached.contains(&point) {
                continue;
            }
            match self.attach(point) {
                Ok(()) => {
                    self.attached.insert(point);
                    report.attached.push(point.ifindex);
                }
                Err(error) => report.failed.push((point.ifindex, error.to_string())),
            }
        }
    }

    /// Attaches the desired programs and detaches the rest. The maps must be complete.
    pub(super) fn sync_attachments(
        &mut self,
        tables: &Tables,
        report: &mut SyncReport,
    ) -> Result<(), DatapathError> {
        let desired = self.desired_points(tables);
        if let Some(previous) = &self.previous {
            // Until `open_gate` activates them, the new programs pass every packet on to the next program. So
            // attach them for now only to the interfaces that still have an old program to handle the
            // packets.
            let gated = desired.intersection(&previous.points).copied().collect();
            self.attach_all(gated, report);
            self.maps.open_gate()?;
        }
        self.attach_all(desired.clone(), report);
        let unwanted: Vec<AttachPoint> = self.attached.difference(&desired).copied().collect();
        for point in unwanted {
            attach::detach(&self.pins, point.with_hook(self.hook))?;
            self.attached.remove(&point);
            report.detached.push(point.ifindex);
        }
        Ok(())
    }

    /// Removes the programs and pins of all other layouts. The next sync retries after a failure.
    pub(super) fn remove_other_layouts(&mut self) {
        if self.older.is_empty() {
            return;
        }
        self.older.retain(|pins| {
            let errors = attach::sweep(pins);
            for error in &errors {
                tracing::warn!(error = %chain(error), "pins of another version stay");
            }
            !errors.is_empty()
        });
        self.needs_reload |= self.previous.take().is_some();
    }

    /// Removes the upgrade logic from the programs once the previous layout is gone. The next sync retries
    /// after a failure.
    pub(super) fn reload_after_upgrade(&mut self) {
        if !self.needs_reload {
            return;
        }
        match self.reload() {
            Ok(()) => self.needs_reload = false,
            Err(error) => {
                tracing::warn!(error = %chain(&error), "the programs keep checking the gate of a finished upgrade");
            }
        }
    }

    /// Reloads and replaces the programs. Once no upgrade is in progress, they lose its logic, and move to the
    /// requested hook.
    pub(super) fn reload(&mut self) -> Result<(), DatapathError> {
        let is_upgrade = self.previous.is_some();
        let source = source(self.build, &self.pins, self.config.max_flows, is_upgrade);
        // Keep the current object until the new one is complete, because interfaces are attached from it.
        let mut object = program_loader::load(&source, &self.constants)?;
        if self.has_ipv6 {
            program_loader::load_v6(&mut object, &self.pins)?;
        }
        self.object = object;
        if !is_upgrade {
            self.hook = self.requested_hook;
        }
        self.take_over()
    }
}
