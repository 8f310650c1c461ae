//! Starts the setups that `bench net` compares.

use std::cell::OnceCell;
use std::path::PathBuf;

use anyhow::Result;
use skep_tests::client::Background;

use super::baseline::Baseline;
use super::nic::Nic;
use super::overlay::Overlay;
use super::runner::{NetworkPath, Testbox};
use crate::step;

/// All setups under test, which run side by side on the machine. The baselines are created when a comparison
/// first needs them.
pub struct Testbed {
    binary: PathBuf,
    is_smoke: bool,
    testbox: Testbox,
    baseline: OnceCell<Baseline>,
    swarm: OnceCell<Overlay>,
    swarm_mesh: OnceCell<NetworkPath>,
    skep_direct: OnceCell<(Overlay, Background)>,
    skep_with_rule: OnceCell<Overlay>,
    pub skep: Overlay,
}

impl Testbed {
    pub fn new(binary: PathBuf, testbox: &Testbox, is_smoke: bool) -> Result<Self> {
        Ok(Self {
            binary: binary.clone(),
            is_smoke,
            testbox: testbox.clone(),
            baseline: OnceCell::new(),
            swarm: OnceCell::new(),
            swarm_mesh: OnceCell::new(),
            skep_direct: OnceCell::new(),
            skep_with_rule: OnceCell::new(),
            skep: step::timed("start two nodes of Skep", || Overlay::skep(binary, testbox))?,
        })
    }

    pub fn baseline(&self) -> Result<&Baseline> {
        let what = "set up the direct link, and the kernel's bridge and VXLAN";
        get_or_try_init(&self.baseline, what, || Baseline::build(self.testbox.clone()))
    }

    pub fn swarm(&self) -> Result<&Overlay> {
        get_or_try_init(&self.swarm, "start two nodes of Docker Swarm", || {
            Overlay::swarm(&self.testbox)
        })
    }

    pub fn skep_direct(&self) -> Result<&Overlay> {
        let what = "start two nodes of Skep with direct paths";
        let start = || Overlay::skep_direct(self.binary.clone(), &self.testbox);
        Ok(&get_or_try_init(&self.skep_direct, what, start)?.0)
    }

    /// The path through the mesh without encapsulation. A smoke run does not wait the minute until it opens.
    pub fn direct_mesh(&self) -> Result<NetworkPath> {
        let direct = self.skep_direct()?;
        if !self.is_smoke {
            direct.wait_until_direct("routing mesh")?;
        }
        direct.published_remote()
    }

    /// The path through the mesh of [`Overlay::skep_with_rule`]. A smoke run starts no nodes for it.
    pub fn mesh_with_rule(&self) -> Result<NetworkPath> {
        if self.is_smoke {
            return self.skep.published_remote();
        }
        let what = "start two nodes of Skep with a firewall rule";
        let start = || Overlay::skep_with_rule(self.binary.clone(), &self.testbox);
        get_or_try_init(&self.skep_with_rule, what, start)?.published_remote()
    }

    /// See [`Overlay::start_mesh`].
    pub fn swarm_mesh(&self) -> Result<NetworkPath> {
        let swarm = self.swarm()?;
        get_or_try_init(&self.swarm_mesh, "forward a port over Swarm's overlay", || {
            swarm.start_mesh()
        })
        .cloned()
    }

    /// Calls [`Nic::set`] for the members of all setups.
    pub fn set_nic(&self, nic: Nic, is_on: bool) -> Result<()> {
        self.baseline
            .get()
            .map_or(Ok(()), |plain| plain.set_nic(nic, is_on))?;
        self.swarm
            .get()
            .map_or(Ok(()), |swarm| swarm.set_nic(nic, is_on))?;
        self.skep_direct
            .get()
            .map_or(Ok(()), |(direct, _)| direct.set_nic(nic, is_on))?;
        self.skep.set_nic(nic, is_on)
    }
}

fn get_or_try_init<'a, T>(
    cell: &'a OnceCell<T>,
    what: &str,
    make: impl FnOnce() -> Result<T>,
) -> Result<&'a T> {
    match cell.get() {
        Some(value) => Ok(value),
        None => {
            let value = step::timed(what, make)?;
            Ok(cell.get_or_init(|| value))
        }
    }
}
