//! Starts the setups that `bench net` compares.

use std::cell::OnceCell;
use std::panic::resume_unwind;
use std::path::PathBuf;

use anyhow::Result;
use skep_tests::client::Background;

use super::baseline::Baseline;
use super::kernel::Kernel;
use super::nic::Nic;
use super::overlay::{ENCRYPTED, Overlay, UNENCRYPTED};
use super::runner::{NORMAL_PRIORITY, NetworkPath, Testbox};
use crate::step;

const START_SKEP: &str = "start two nodes of Skep";
const START_SWARM: &str = "start two nodes of Docker Swarm";

/// All setups under test, which run side by side on the machine. The baselines are created when a comparison
/// first needs them.
pub struct Testbed {
    binary: PathBuf,
    is_smoke: bool,
    kernel: Kernel,
    testbox: Testbox,
    baseline: OnceCell<Baseline>,
    swarm: OnceCell<Overlay>,
    swarm_with_ipsec: OnceCell<Overlay>,
    swarm_mesh: OnceCell<NetworkPath>,
    skep_direct: OnceCell<(Overlay, Background)>,
    skep_with_rule: OnceCell<Overlay>,
    skep_jumbo: OnceCell<Overlay>,
    pub skep: Overlay,
}

impl Testbed {
    pub fn new(binary: PathBuf, testbox: &Testbox, kernel: Kernel, is_smoke: bool) -> Result<Self> {
        let skep = step::timed(START_SKEP, || Overlay::skep(binary.clone(), testbox))?;
        Ok(Self::with_skep(skep, binary, testbox, kernel, is_smoke))
    }

    /// Starts only what a smoke run of `optional.rs` needs on a kernel with IPVS. Such a run is often
    /// emulated, and a container then takes a minute to start. So both swarms start at the same time, and
    /// each has one server.
    pub fn minimal(binary: PathBuf, testbox: &Testbox, kernel: Kernel) -> Result<Self> {
        let start = |what: &str, form: &dyn Fn() -> Result<Overlay>| {
            step::timed(what, || {
                let overlay = form()?;
                overlay.start_shared_server()?;
                Ok(overlay)
            })
        };
        let (swarm, skep) = std::thread::scope(|scope| {
            let swarm = scope.spawn(|| start(START_SWARM, &|| start_swarm(testbox, kernel.has_esp)));
            let skep = start(START_SKEP, &|| Overlay::skep(binary.clone(), testbox));
            (swarm.join().unwrap_or_else(|panic| resume_unwind(panic)), skep)
        });
        Ok(Self {
            swarm: swarm?.into(),
            ..Self::with_skep(skep?, binary, testbox, kernel, true)
        })
    }

    fn with_skep(skep: Overlay, binary: PathBuf, testbox: &Testbox, kernel: Kernel, is_smoke: bool) -> Self {
        Self {
            binary,
            is_smoke,
            kernel,
            testbox: testbox.clone(),
            baseline: OnceCell::new(),
            swarm: OnceCell::new(),
            swarm_with_ipsec: OnceCell::new(),
            swarm_mesh: OnceCell::new(),
            skep_direct: OnceCell::new(),
            skep_with_rule: OnceCell::new(),
            skep_jumbo: OnceCell::new(),
            skep,
        }
    }

    pub fn baseline(&self) -> Result<&Baseline> {
        let what = "set up the direct link, and the kernel's bridge and VXLAN";
        get_or_try_init(&self.baseline, what, || Baseline::build(self.testbox.clone()))
    }

    pub fn swarm(&self) -> Result<&Overlay> {
        let start = || start_swarm(&self.testbox, self.is_smoke && self.kernel.has_esp);
        get_or_try_init(&self.swarm, START_SWARM, start)
    }

    /// The path over Swarm's encrypted network. It has its own nodes, because its firewall rules and IPsec
    /// policies would slow down Swarm's other paths. A smoke run starts no nodes for it.
    pub fn swarm_encrypted(&self) -> Result<NetworkPath> {
        let what = "start two nodes of Docker Swarm with IPsec";
        let start = || Overlay::swarm("ipsec", &[ENCRYPTED], &self.testbox);
        let swarm = match self.is_smoke {
            true => self.swarm()?,
            false => get_or_try_init(&self.swarm_with_ipsec, what, start)?,
        };
        Ok(self.with_encryption_priority(swarm.cross_node_with_ipsec()?))
    }

    pub fn skep_encrypted(&self) -> Result<NetworkPath> {
        Ok(self.with_encryption_priority(self.skep.cross_node(ENCRYPTED)?))
    }

    pub fn tunnel(&self) -> Result<NetworkPath> {
        Ok(self.with_encryption_priority(self.skep.tunnel(self.kernel.has_wireguard)?))
    }

    pub fn wireguard_go(&self) -> Result<NetworkPath> {
        Ok(self.with_encryption_priority(self.skep.wireguard_go()?))
    }

    /// The kernel's WireGuard encrypts in a thread on each CPU, which a real-time client would starve. On such
    /// a kernel, the clients of all encrypted paths have the normal priority.
    fn with_encryption_priority(&self, mut path: NetworkPath) -> NetworkPath {
        if self.kernel.has_wireguard {
            path.testbox.priority = NORMAL_PRIORITY;
        }
        path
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

    /// The path between the nodes of [`Overlay::skep_with_jumbo_frames`]. A smoke run starts no nodes for it.
    pub fn with_jumbo_frames(&self) -> Result<NetworkPath> {
        if self.is_smoke {
            return self.skep.cross_node(UNENCRYPTED);
        }
        let what = "start two nodes of Skep with an MTU of 9000";
        let start = || Overlay::skep_with_jumbo_frames(self.binary.clone(), &self.testbox);
        get_or_try_init(&self.skep_jumbo, what, start)?.cross_node(UNENCRYPTED)
    }

    /// The path through Swarm's routing mesh. Without IPVS, see [`Overlay::imitate_mesh`].
    pub fn swarm_mesh(&self) -> Result<NetworkPath> {
        let swarm = self.swarm()?;
        if self.kernel.has_ipvs {
            return swarm.published_remote();
        }
        get_or_try_init(&self.swarm_mesh, "forward a port over Swarm's overlay", || {
            swarm.imitate_mesh()
        })
        .cloned()
    }

    /// Calls [`Nic::set`] for the members of all setups.
    pub fn set_nic(&self, nic: Nic, is_on: bool) -> Result<()> {
        self.baseline
            .get()
            .map_or(Ok(()), |plain| plain.set_nic(nic, is_on))?;
        let direct = self.skep_direct.get().map(|(direct, _)| direct);
        for overlay in [self.swarm.get(), direct, self.skep_jumbo.get()]
            .into_iter()
            .flatten()
        {
            overlay.set_nic(nic, is_on)?;
        }
        self.skep.set_nic(nic, is_on)
    }
}

fn start_swarm(testbox: &Testbox, with_ipsec: bool) -> Result<Overlay> {
    match with_ipsec {
        true => Overlay::swarm("peer", &[UNENCRYPTED, ENCRYPTED], testbox),
        false => Overlay::swarm("peer", &[UNENCRYPTED], testbox),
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
