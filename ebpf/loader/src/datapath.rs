//! The agent's interface to this node's data plane. The agent can open, update and remove the data plane, and
//! read its counters.
//!
//! - `attachments` attaches and upgrades the programs.
//! - `previous_layout` finds the programs that an upgrade replaces.
//! - `growth` enlarges full maps.
//! - `published_ports` writes published ports.
//! - `deny_list` writes the banned clients.
//! - `flows` counts and expires flows.
//! - `liveness` records dead nodes, and the active node of each floating IP.
//! - `task_devices` lets the programs tell other nodes that a task still runs.
//! - `policy` admits resolved addresses, and counts violations.
//! - `older_connections` tracks the connections that are older than the policy.
//! - `socket_programs` lets local processes reach published ports.
//! - `flow_sampling` samples packets for `skep flows`.
//! - `flow_history` reads the kinds of traffic for `skep flows --since`.
//! - `route_announcer` announces flows that are not on the node that their hash selects.
//! - `direct_paths` permits packets without VXLAN.
//! - `dsr_test_packets` reads the packets that test mode `dsr`.

mod attachments;
mod deny_list;
mod direct_paths;
mod dsr_test_packets;
mod flow_history;
mod flow_sampling;
mod flows;
mod growth;
mod liveness;
mod older_connections;
mod policy;
mod previous_layout;
mod published_ports;
mod route_announcer;
mod socket_programs;
mod task_devices;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aya::Ebpf;
use skep_common::{FileError, chain};
use skep_ebpf_common::maps::FLOWS;
use skep_ebpf_common::{COUNTER_SLOTS, Config, Counter, DROP_SLOTS, DropReason, LAYOUT};

use crate::core::contents_cache::ContentsCache;
use crate::core::local_addresses::local_addresses;
use crate::core::map_contents::{Contents, network_order};
use crate::core::policy::{Actual, EgressNetworks};
use crate::core::policy_transition;
use crate::core::slot_allocator::ArrayContents;
use crate::io::attach_point::{AttachError, AttachPoint, Hook};
use crate::io::cgroup::Group;
use crate::io::device::{self, DeviceError};
use crate::io::maps::{self, Maps};
use crate::io::program_loader::{self, OBJECT, ObjectError, Program, Source};
use crate::io::raw_map::RawMapError;
use crate::io::test_run::{self, TestOutcome, TestPacket, TestRunError};
use crate::io::typed_map::MapsError;
use crate::io::{attach, bpffs};
use crate::tables::{Counters, DatapathConfig, SyncReport, Tables};

pub use direct_paths::{DirectLink, DirectPaths};
pub use dsr_test_packets::DsrProbes;
pub use flow_history::TrafficKinds;
pub use flow_sampling::{FlowSample, Watch};
pub use flows::FlowTables;
pub use liveness::Liveness;
pub use policy::ResolvedAddresses;
use previous_layout::PreviousLayout;
pub use route_announcer::FlowRoutes;

/// An error of the data plane's user-space half.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatapathError {
    #[error(transparent)]
    Bpffs(#[from] FileError),
    #[error(transparent)]
    Device(#[from] DeviceError),
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error(transparent)]
    Maps(#[from] MapsError),
    #[error(transparent)]
    RawMap(#[from] RawMapError),
    #[error(transparent)]
    Attach(#[from] AttachError),
    #[error(transparent)]
    TestRun(#[from] TestRunError),
    #[error("record a task's loopback device: {}", chain(_0))]
    TaskDevice(#[source] aya::maps::xdp::XdpMapError),
    #[error("announce flows to other nodes: {0}")]
    Announce(#[source] std::io::Error),
    #[error("read the monotonic clock: {0}")]
    Clock(#[source] std::io::Error),
    #[error("{} pins could not be removed, first: {first}", more + 1)]
    Close { first: Box<DatapathError>, more: usize },
}

/// A compiled eBPF object, and the layout version of its maps.
#[derive(Debug, Clone, Copy)]
pub struct Build {
    pub layout: u32,
    pub object: &'static [u8],
}

impl Build {
    /// The build that is embedded in this crate.
    pub const EMBEDDED: Self = Self {
        layout: LAYOUT,
        object: OBJECT,
    };
}

/// Loaded, attached and pinned programs and maps of this node. All calls must run in the node's network
/// namespace.
pub struct Datapath {
    config: DatapathConfig,
    pins: PathBuf,
    object: Ebpf,
    /// Whether the IPv6 programs are loaded. They are loaded on first use.
    has_ipv6: bool,
    maps: Maps,
    constants: Config,
    build: Build,
    attached: BTreeSet<AttachPoint>,
    /// The kernel hook (tcx or clsact) in use. It may differ from `requested_hook` during an upgrade.
    hook: Hook,
    requested_hook: Hook,
    /// The groups of socket programs that are attached and come from this build.
    sockets: BTreeSet<Group>,
    /// The directories in which builds with another map layout have pinned their maps and links.
    older: Vec<PathBuf>,
    /// The previous map layout, during an upgrade. Its programs keep forwarding until the first sync has
    /// filled the new maps.
    previous: Option<PreviousLayout>,
    /// Whether the attached programs still have the logic for an upgrade that has ended.
    needs_reload: bool,
    /// Whether the attached programs still use a map that a larger one has replaced.
    has_grown: bool,
    /// The task lists and rows in the kernel. This is empty after a restart, so the first sync rewrites them.
    written: ArrayContents,
    cache: ContentsCache,
    /// Whether the policy may have changed since open connections were last evaluated.
    is_policy_dirty: bool,
    /// A token whose weak references let a [`Watch`] detect that this `Datapath` was dropped.
    alive_token: Arc<()>,
}

impl fmt::Debug for Datapath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Datapath")
            .field("pins", &self.pins)
            .field("attached", &self.attached)
            .finish_non_exhaustive()
    }
}

impl Datapath {
    /// Loads the programs, or takes over the programs and maps that an earlier agent pinned. Pinned maps are
    /// left unchanged. A pinned program is replaced in place, unless it has the same build and constants.
    /// `hook` is usually [`crate::kernel_hook`].
    ///
    /// # Errors
    /// See [`DatapathError`]. Programs that are already pinned keep forwarding.
    pub fn open(config: DatapathConfig, hook: Hook) -> Result<Self, DatapathError> {
        Self::open_build(config, hook, Build::EMBEDDED)
    }

    /// Like [`Datapath::open`], but with the programs of another build. Upgrade tests use this.
    ///
    /// # Errors
    /// See [`Datapath::open`].
    pub fn open_build(mut config: DatapathConfig, hook: Hook, build: Build) -> Result<Self, DatapathError> {
        bpffs::prepare(&config.pin_dir)?;
        let pins = config.pin_dir.join(format!("v{}", build.layout));
        bpffs::prepare(&pins)?;
        let older = bpffs::siblings(&pins)?;
        let previous = PreviousLayout::find(&older)?;
        let constants = constants(&config)?;
        maps::check(&pins)?;
        maps::share(&older, &pins)?;
        config.max_flows = effective_max_flows(config.max_flows, &pins)?;
        let source = source(build, &pins, config.max_flows, previous.is_some());
        let mut object = program_loader::load(&source, &constants).inspect_err(|_| discard(&pins))?;
        let maps = Maps::open(&mut object)?;
        let mut datapath = Self {
            config,
            pins,
            object,
            has_ipv6: false,
            maps,
            constants,
            build,
            attached: BTreeSet::new(),
            hook: previous.as_ref().map_or(hook, |previous| previous.hook),
            requested_hook: hook,
            sockets: BTreeSet::new(),
            older,
            previous,
            needs_reload: false,
            has_grown: false,
            written: ArrayContents::default(),
            cache: ContentsCache::default(),
            is_policy_dirty: true,
            alive_token: Arc::default(),
        };
        datapath.take_over()?;
        datapath.take_over_sockets();
        Ok(datapath)
    }

    /// Makes the kernel's maps and attachments match `tables`. Entries are added before others are removed.
    ///
    /// # Errors
    /// Stops at the first map that cannot be written. A later call resumes there. Failures to attach an
    /// interface or to publish a port are listed in the report instead.
    ///
    /// If the IPv6 programs cannot be loaded, the rest is still synchronized before that error is returned,
    /// except during an upgrade. A later call loads the missing programs.
    pub fn sync(&mut self, tables: &Tables) -> Result<SyncReport, DatapathError> {
        let mut rows_changed = false;
        loop {
            self.follow_growth()?;
            match self.write_tables(tables, rows_changed) {
                Ok(report) => return Ok(report),
                Err(error) => self.grow(error)?,
            }
            // The interrupted attempt may have changed some ports.
            rows_changed = true;
        }
    }

    fn write_tables(&mut self, tables: &Tables, rows_changed: bool) -> Result<SyncReport, DatapathError> {
        let mut report = SyncReport {
            rows_changed,
            ..SyncReport::default()
        };
        let ipv6 = self.load_ipv6(tables);
        if ipv6.is_err() && self.previous.is_some() {
            // Keep the previous layout's programs, because only they can forward IPv6.
            return ipv6.map(|()| report);
        }
        let macs = macs(tables, &mut report);
        let actual = &self.maps.contents.endpoints.actual;
        let mut desired = self.cache.contents(tables, actual, &macs);
        let egress_networks = self.add_policy(&mut desired, tables);
        let local = local_addresses(tables, self.config.mesh_address);
        let both = policy_transition::egress_networks(&self.maps.egress_networks.actual, &egress_networks);
        self.maps.egress_networks.add(&both)?;
        let both = policy_transition::rules(&self.maps.contents.rules.actual, &desired.rules);
        let rules = std::mem::replace(&mut desired.rules, both);
        report.written += self.add(&desired, tables)?;
        desired.rules = rules;
        // Remove obsolete policy rules before the remaining steps, so that an error in one of those steps
        // cannot leave such a rule in force.
        report.removed += self.prune_policy(&desired, &egress_networks)?;
        report.written += self.maps.local_addresses.add(&local)?;
        self.maps.set_metrics_port(tables.metrics_port)?;
        let ports = self.publish(tables, &mut report)?;
        self.sync_attachments(tables, &mut report)?;
        report.sockets = self.attach_sockets();
        report.removed += self.withdraw(&ports)?;
        report.removed += self.maps.local_addresses.prune(&local)?;
        report.removed += self.prune(&desired)?;
        self.remove_other_layouts();
        self.reload_after_upgrade();
        ipv6.map(|()| report)
    }

    /// Loads the IPv6 programs, if `tables` needs them and they are not loaded yet.
    fn load_ipv6(&mut self, tables: &Tables) -> Result<(), DatapathError> {
        if !self.has_ipv6 && tables.needs_ipv6() {
            program_loader::load_v6(&mut self.object, &self.pins)?;
            self.has_ipv6 = true;
        }
        Ok(())
    }

    /// Adds network policy to `desired`, and then the link-local addresses, which inherit it. Returns the
    /// desired contents of `EGRESS_NETWORKS`.
    fn add_policy(&mut self, desired: &mut Contents, tables: &Tables) -> EgressNetworks {
        let actual = Actual {
            endpoints: &self.maps.contents.endpoints.actual,
            workloads: &self.maps.contents.workloads.actual,
            rules: &self.maps.contents.rules.actual,
            egress_networks: &self.maps.egress_networks.actual,
        };
        let egress_networks = crate::core::policy::add(desired, &tables.policy, &actual);
        crate::core::link_local::add(desired);
        self.is_policy_dirty |= desired.workloads != *actual.workloads
            || desired.rules != *actual.rules
            || egress_networks != *actual.egress_networks;
        egress_networks
    }

    /// Removes the rules and ports that no longer apply, and then makes the programs re-evaluate open
    /// connections.
    fn prune_policy(
        &mut self,
        desired: &Contents,
        egress_networks: &EgressNetworks,
    ) -> Result<usize, DatapathError> {
        self.maps.contents.rules.add(&desired.rules)?;
        let removed = self.maps.contents.rules.prune(&desired.rules)?;
        // Lift old exclusions only now, when the rules that they limited are gone.
        self.maps.egress_networks.add(egress_networks)?;
        self.maps.egress_networks.prune(egress_networks)?;
        if self.is_policy_dirty {
            self.maps.advance_policy_generation()?;
            self.is_policy_dirty = false;
        }
        Ok(removed)
    }

    fn add(&mut self, desired: &Contents, tables: &Tables) -> Result<usize, DatapathError> {
        let local_node = desired.nodes.get(&self.config.node_index);
        let local_node = local_node.filter(|_| !tables.is_fast_path_off);
        let underlay = local_node.and_then(|local_node| local_node.underlay.to_v4());
        self.maps.set_own_underlay(underlay.unwrap_or(0))?;
        let direct = (tables.has_direct_paths && underlay.is_some()).then_some(&tables.networks[..]);
        self.maps.set_direct_paths(direct)?;
        Ok(self.maps.contents.add(desired)?)
    }

    fn prune(&mut self, desired: &Contents) -> Result<usize, DatapathError> {
        self.maps.unmark_all_but(&desired.nodes)?;
        Ok(self.maps.contents.prune(desired)?)
    }

    /// Returns the number of dropped packets for each reason. Reasons that never occurred are left out.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub fn drops(&self) -> Result<Vec<(DropReason, u64)>, DatapathError> {
        let counts = self.maps.drops.sums(DROP_SLOTS)?;
        let named = DropReason::ALL
            .iter()
            .map(|r| (*r, counts.get(*r as usize).copied().unwrap_or(0)));
        Ok(named.filter(|(_, count)| *count > 0).collect())
    }

    /// Returns the number of packets for each verdict.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub fn counters(&self) -> Result<Counters, DatapathError> {
        let counts = self.maps.counters.sums(COUNTER_SLOTS)?;
        let at = |slot: Counter| counts.get(slot as usize).copied().unwrap_or(0);
        Ok(Counters {
            received: at(Counter::Received),
            passed: at(Counter::Passed),
            redirected: at(Counter::Redirected),
            dropped: at(Counter::Dropped),
        })
    }

    /// Runs a program on a packet without sending it. Flows and counters change as for a real packet.
    ///
    /// # Errors
    /// When the kernel refuses the packet (shorter than an Ethernet header, unknown interface).
    pub fn test_run(
        &mut self,
        program: Program,
        packet: &TestPacket<'_>,
    ) -> Result<TestOutcome, DatapathError> {
        Ok(test_run::run(&mut self.object, program, packet)?)
    }

    /// Returns each loaded program's name, translated size in bytes, and number of verified instructions.
    ///
    /// # Errors
    /// When the program information cannot be read.
    pub fn programs(&mut self) -> Result<Vec<(&'static str, u32, u32)>, DatapathError> {
        Ok(program_loader::sizes(&mut self.object)?)
    }

    /// Closes the handles. With `remove`, also detaches the programs and deletes the pins, for a node that
    /// leaves the swarm. Otherwise, the programs keep forwarding.
    ///
    /// # Errors
    /// When some pins cannot be removed. The others are still removed.
    pub fn close(self, remove: bool) -> Result<(), DatapathError> {
        if remove {
            Self::remove(&self.config.pin_dir)
        } else {
            Ok(())
        }
    }

    /// Detaches the programs of all builds that are pinned in `pin_dir`, and deletes the pins. Loads nothing.
    ///
    /// # Errors
    /// When some pins cannot be removed. The others are still removed.
    pub fn remove(pin_dir: &Path) -> Result<(), DatapathError> {
        let all = bpffs::layouts(pin_dir)?;
        let errors = all.iter().flat_map(|pins| attach::sweep(pins));
        let errors: Vec<DatapathError> = errors.map(DatapathError::from).collect();
        let mut errors = errors.into_iter();
        match errors.next() {
            None => Ok(()),
            Some(first) => Err(DatapathError::Close {
                first: Box::new(first),
                more: errors.count(),
            }),
        }
    }
}

/// Reads the MAC addresses of the interfaces of floating IPs. The addresses are not cached, because the MAC
/// address of a bond or bridge can change.
fn macs(tables: &Tables, report: &mut SyncReport) -> BTreeMap<u32, [u8; 6]> {
    let interfaces: BTreeSet<u32> = tables.floating_ips.iter().map(|entry| entry.ifindex).collect();
    let mut macs = BTreeMap::new();
    for ifindex in interfaces.into_iter().filter(|ifindex| *ifindex != 0) {
        match device::mac(ifindex) {
            Ok(mac) => {
                macs.insert(ifindex, mac);
            }
            Err(error) => report.failed.push((ifindex, error.to_string())),
        }
    }
    macs
}

fn constants(config: &DatapathConfig) -> Result<Config, DatapathError> {
    Ok(Config {
        node: config.node_index,
        vxlan_ifindex: config.vxlan_ifindex,
        tunnel_ifindex: config.tunnel_ifindex,
        host_ifindex: config.host_ifindex,
        mesh_vni: config.mesh_vni,
        mesh_vni_forwarded: config.mesh_vni_forwarded,
        resolver_be: network_order(config.resolver),
        mesh_address_be: network_order(config.mesh_address),
        host_mac: device::mac(config.host_peer_ifindex)?,
        control_port_be: config.control_port.to_be(),
        probe_port_be: config.probe_port.to_be(),
        data_port_be: config.data_path_port.to_be(),
    })
}

/// A pinned map cannot be resized, and the programs' quotas must match the maps that they protect.
fn effective_max_flows(requested: u32, pins: &Path) -> Result<u32, DatapathError> {
    let effective = maps::pinned_capacity(&FLOWS.spec, pins)?.unwrap_or(requested);
    if effective != requested {
        tracing::info!(
            effective,
            requested,
            "the table of connections keeps its size until the next reboot"
        );
    }
    Ok(effective)
}

fn source(build: Build, pins: &Path, max_flows: u32, gated: bool) -> Source<'_> {
    Source {
        object: build.object,
        pins,
        max_flows,
        gated,
    }
}

/// Removes the pinned maps after a failed load, unless attached programs use them.
fn discard(pins: &Path) {
    let unused = attach::attachments(pins).is_ok_and(|attachments| attachments.is_empty());
    if unused {
        for error in bpffs::clear(pins) {
            tracing::warn!(error = %chain(&error), "maps without programs stay");
        }
    }
}
