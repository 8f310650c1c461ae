//! The agent's interface to this node's data plane. The agent can open, update and remove the data plane, and read its counters.
//! `places` attaches and upgrades the programs, `publish` writes published ports, and `flows` counts and expires flows. `liveness`
//! records dead nodes and the holders of ingress addresses. `sockets` serves local processes, and `watch` reports who talks to whom.
//! `routes` announces displaced flows.

mod before;
mod flows;
mod foreign;
mod liveness;
mod places;
mod publish;
mod routes;
mod sockets;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aya::Ebpf;
pub use foreign::ForeignPackets;
pub use liveness::Liveness;
use skep_ebpf_common::{Config, DropReason, LAYOUT};
use skep_plumbing::{FileError, chain};

use crate::core::contents::{Contents, contents};
use crate::core::slots::Written;
use crate::core::sockets::local_addresses;
use crate::io::attach;
use crate::io::bpffs;
use crate::io::cgroup::Group;
use crate::io::device::{self, DeviceError};
use crate::io::flows::ESTABLISHED;
use crate::io::kernel;
use crate::io::maps::{self, Maps};
use crate::io::object::{self, OBJECT, ObjectError, Program, Source};
use crate::io::place::{AttachError, Hook, Place};
use crate::io::raw_map::RawMapError;
use crate::io::table::MapsError;
use crate::io::test_run::{self, TestOutcome, TestPacket, TestRunError};
use crate::tables::{Counters, DatapathConfig, SyncReport, Tables};

use before::Before;
pub use flows::FlowTables;
pub use routes::FlowRoutes;
pub use watch::{Seen, Watch};

/// What can go wrong between the agent and the kernel.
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
    #[error("announce flows to other nodes: {0}")]
    Announce(#[source] std::io::Error),
    #[error("read the monotonic clock: {0}")]
    Clock(#[source] std::io::Error),
    #[error("{} pins could not be removed, first: {first}", more + 1)]
    Close { first: Box<DatapathError>, more: usize },
}

/// The programs, and the number of their maps' layout.
#[derive(Debug, Clone, Copy)]
pub struct Build {
    pub layout: u32,
    pub object: &'static [u8],
}

impl Build {
    /// What this crate carries.
    pub const THIS: Self = Self {
        layout: LAYOUT,
        object: OBJECT,
    };
}

/// Loaded, attached and pinned programs and maps of this node. All calls belong into the node's network namespace.
pub struct Datapath {
    config: DatapathConfig,
    pins: PathBuf,
    object: Ebpf,
    /// Programs for IPv6 are loaded: from the first network or published port on that has it.
    has_ipv6: bool,
    maps: Maps,
    constants: Config,
    build: Build,
    attached: BTreeSet<Place>,
    /// How places are attached now, and how they shall be.
    hook: Hook,
    asked: Hook,
    /// Groups of programs on sockets that are at work and of this version.
    sockets: BTreeSet<Group>,
    /// Pins of other layouts.
    older: Vec<PathBuf>,
    /// The one of them whose programs forward until ours have been told what to do.
    before: Option<Before>,
    /// The tasks and rows of published ports in the kernel; empty after a restart, then they are written anew.
    written: Written,
    /// Gone when these programs have no part in packets any more.
    life: Arc<()>,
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
    /// Loads the programs, or takes over what an earlier agent pinned. Maps are kept as they are. Programs of the same build and
    /// constants are kept, too; others are replaced in place.
    ///
    /// # Errors
    /// See [`DatapathError`]. What was pinned already stays and goes on forwarding.
    pub fn open(config: DatapathConfig) -> Result<Self, DatapathError> {
        Self::open_at(config, kernel::hook())
    }

    /// [`Datapath::open`] with a choice that the kernel's version makes otherwise.
    ///
    /// # Errors
    /// As [`Datapath::open`].
    pub fn open_at(config: DatapathConfig, hook: Hook) -> Result<Self, DatapathError> {
        Self::open_build(config, hook, Build::THIS)
    }

    /// [`Datapath::open_at`] with the programs of another build: for tests of what a change between builds does.
    ///
    /// # Errors
    /// As [`Datapath::open`].
    pub fn open_build(config: DatapathConfig, hook: Hook, build: Build) -> Result<Self, DatapathError> {
        bpffs::prepare(&config.pin_dir)?;
        let pins = config.pin_dir.join(format!("v{}", build.layout));
        bpffs::prepare(&pins)?;
        let older = bpffs::siblings(&pins)?;
        let before = Before::find(&older)?;
        let is_new = before.is_none() && !pins.join(ESTABLISHED).exists();
        let constants = constants(&config)?;
        maps::check(&pins)?;
        maps::share(&older, &pins)?;
        let source = source(build, &pins, config.max_flows, before.as_ref());
        let loaded = object::load(&source, &constants).map_err(DatapathError::from);
        let mut object = match loaded {
            Ok(object) => object,
            Err(error) => {
                discard(&pins);
                return Err(error);
            }
        };
        let mut maps = Maps::open(&mut object)?;
        if is_new {
            maps.begin_without_flows()?;
        }
        let mut datapath = Self {
            config,
            pins,
            object,
            has_ipv6: false,
            maps,
            constants,
            build,
            attached: BTreeSet::new(),
            hook: before.as_ref().map_or(hook, Before::hook),
            asked: hook,
            sockets: BTreeSet::new(),
            older,
            before,
            written: Written::default(),
            life: Arc::default(),
        };
        datapath.take_over()?;
        datapath.take_over_sockets();
        Ok(datapath)
    }

    fn source(&self) -> Source<'_> {
        source(
            self.build,
            &self.pins,
            self.config.max_flows,
            self.before.as_ref(),
        )
    }

    /// Makes the kernel's maps and attachments equal to `tables`; additions before removals.
    ///
    /// # Errors
    /// Stops at the first map that cannot be written; a later call with the same tables goes on from there. Interfaces
    /// that cannot be attached and ports that cannot be published are no error but stand in the report.
    pub fn sync(&mut self, tables: &Tables) -> Result<SyncReport, DatapathError> {
        let mut report = SyncReport::default();
        if !self.has_ipv6 && need_ipv6(tables) {
            object::load_v6(&mut self.object, &self.pins)?;
            self.has_ipv6 = true;
        }
        let macs = macs(tables, &mut report);
        let wanted = contents(tables, &self.maps.contents.endpoints.held, &macs);
        let local = local_addresses(tables, self.config.mesh_address);
        report.written += self.add(&wanted)?;
        report.written += self.maps.local_addresses.add(&local)?;
        self.maps.set_metrics_port(tables.metrics_port)?;
        self.publish(tables, &mut report)?;
        self.place(tables, &mut report)?;
        report.sockets = self.place_sockets();
        report.removed += self.withdraw(tables)?;
        report.removed += self.maps.local_addresses.prune(&local)?;
        report.removed += self.prune(&wanted)?;
        self.leave_other_layouts();
        Ok(report)
    }

    fn add(&mut self, wanted: &Contents) -> Result<usize, DatapathError> {
        let own = wanted.nodes.get(&self.config.node_index);
        let underlay = own.and_then(|own| own.underlay.to_v4());
        self.maps.set_own_underlay(underlay.unwrap_or(0))?;
        Ok(self.maps.contents.add(wanted)?)
    }

    fn prune(&mut self, wanted: &Contents) -> Result<usize, DatapathError> {
        self.maps.unmark_all_but(&wanted.nodes)?;
        Ok(self.maps.contents.prune(wanted)?)
    }

    /// Packets dropped so far, by reason; reasons that never occurred are left out.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub fn drops(&self) -> Result<Vec<(DropReason, u64)>, DatapathError> {
        let counts = self.maps.drops()?;
        let named = DropReason::ALL
            .iter()
            .map(|r| (*r, counts.get(*r as usize).copied().unwrap_or(0)));
        Ok(named.filter(|(_, count)| *count > 0).collect())
    }

    /// Packets so far, by verdict.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub fn counters(&self) -> Result<Counters, DatapathError> {
        let counts = self.maps.counters()?;
        let at = |slot: usize| counts.get(slot).copied().unwrap_or(0);
        Ok(Counters {
            received: at(0),
            passed: at(1),
            redirected: at(2),
            dropped: at(3),
        })
    }

    /// Runs a program on a packet without sending it anywhere; flows and counters are changed as by a real one.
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

    /// What the kernel says of the loaded programs: name, size in bytes as translated, and instructions the verifier
    /// walked through.
    ///
    /// # Errors
    /// When the kernel does not tell.
    pub fn programs(&mut self) -> Result<Vec<(&'static str, u32, u32)>, DatapathError> {
        Ok(object::sizes(&mut self.object)?)
    }

    /// Lets go of the kernel's objects. `remove`: detach everything and delete the pins (the node leaves the swarm);
    /// otherwise everything goes on forwarding.
    ///
    /// # Errors
    /// All that could not be removed; the rest is.
    pub fn close(self, remove: bool) -> Result<(), DatapathError> {
        if remove {
            Self::remove(&self.config.pin_dir)
        } else {
            Ok(())
        }
    }

    /// Detaches all programs of any build that are pinned there, and deletes the pins, without loading anything.
    ///
    /// # Errors
    /// All that could not be removed; the rest is.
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

fn need_ipv6(tables: &Tables) -> bool {
    let mut networks = tables.networks.iter();
    !tables.published_v6.is_empty()
        || tables.nodes.iter().any(|node| node.underlay.is_ipv6())
        || tables.ingress.iter().any(|entry| entry.address.is_ipv6())
        || networks.any(|network| network.subnet.addr().is_ipv6())
}

/// MAC addresses of the interfaces of ingress addresses, read anew each time: they change with bonds and bridges.
fn macs(tables: &Tables, report: &mut SyncReport) -> BTreeMap<u32, [u8; 6]> {
    let interfaces: BTreeSet<u32> = tables.ingress.iter().map(|entry| entry.ifindex).collect();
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
        resolver_be: u32::from_ne_bytes(config.resolver.octets()),
        mesh_address_be: u32::from_ne_bytes(config.mesh_address.octets()),
        host_mac: device::mac(config.host_peer_ifindex)?,
        control_port_be: config.control_port.to_be(),
        probe_port_be: config.probe_port.to_be(),
        data_port_be: config.data_path_port.to_be(),
    })
}

fn source<'a>(build: Build, pins: &'a Path, max_flows: u32, before: Option<&'a Before>) -> Source<'a> {
    Source {
        object: build.object,
        pins,
        max_flows,
        gated: before.is_some(),
        flows_of: before.and_then(Before::flows).map(PathBuf::as_path),
    }
}

/// Maps without programs are of no use to anybody: these were made for programs that the kernel refused.
fn discard(pins: &Path) {
    let unused = attach::placed(pins).is_ok_and(|placed| placed.is_empty());
    if unused {
        for error in bpffs::clear(pins) {
            tracing::warn!(error = %chain(&error), "maps without programs stay");
        }
    }
}
