//! Assigns the test targets to layers, and says what each layer needs and when it runs.

use clap::ValueEnum;
use skep_tests::engine;

use crate::host::{LOOP_DEVICES, NAMESPACES, NODES, Requirement};
use crate::setup::Purpose;

/// A group of tests with the same needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Layer {
    /// The tests of plain `cargo test`. They need no privileges.
    Unit,
    /// The eBPF programs in the kernel, with single packets and with real traffic.
    Ebpf,
    /// The main paths on three nodes: services, networks, updates, a dead node. A part of `cluster`.
    Basics,
    /// A browser: the dashboard with fixed data, and real applications behind the gateway.
    Pages,
    /// Network namespaces: the agent's netlink, nftables and Docker jobs. Also its orders at an ACME server,
    /// and a few simulated swarms.
    Node,
    /// Three nodes with dockerd, driven by the docker CLI.
    Cluster,
    /// Three such nodes: everything that Swarm mode does.
    Swarm,
    /// Three such nodes with the HTTP gateway on.
    Web,
    /// Two such nodes on each kind of host network: routed, behind NAT, on a VPN, on bridges.
    Topologies,
    /// A node with dockerd's own Swarm mode and one with Skep: the same scripts on both.
    Oracle,
    /// Such nodes under overlapping faults, with clients. Runs one short seed. With --seed or --minutes, it
    /// is a search.
    Faults,
    /// Five such nodes and two, with floating IPs; nodes are killed.
    Ingress,
    /// Three Debian machines with systemd, on which the package is installed.
    Machines,
    /// Every demo and every benchmark, at the smallest size.
    Smoke,
    /// A search: whole swarms with faults, on a simulated clock and network. The layer `node` runs a few
    /// seeds.
    Simulation,
    /// A search: crashes and write errors on simulated disks. The layer `unit` runs its first seeds.
    Disks,
    /// A search: random input for everything that reads what others send. The layers `unit` and `ebpf` run
    /// its first seeds.
    Fuzz,
    /// A search: the property tests, including the volume model. The layer `unit` runs seed 0.
    Properties,
}

/// A part of a layer that one command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// nextest runs the targets that plain `cargo test` runs.
    Unit,
    /// nextest runs the unit tests that plain `cargo test` ignores, because they need root or an installed
    /// program.
    IgnoredUnit,
    /// nextest runs these test targets, with a process for each test.
    Isolated(&'static [&'static str]),
    /// cargo runs this test target in one process, because its tests share a cluster.
    Suite(&'static str),
    /// xtask runs its demos and benchmarks.
    Smoke,
}

impl Job {
    /// Returns cargo's arguments that select the targets.
    pub fn targets(self) -> Vec<&'static str> {
        match self {
            // Not `--tests`: cargo ignores `--test NAME` beside it.
            Job::Unit => vec!["--lib", "--bins", "--test", "loopback", "--test", "gateway"],
            Job::IgnoredUnit => vec!["--lib", "--bins", "--test", "loopback"],
            Job::Isolated(names) => names.iter().flat_map(|name| ["--test", name]).collect(),
            Job::Suite(name) => vec!["--test", name],
            // `bench net` runs the measurements in this target.
            Job::Smoke => vec!["--test", "ebpf"],
        }
    }
}

/// Layers that run one after the other.
pub type Lane = &'static [Layer];

/// The order of the layers. The lanes of a stage run in parallel, because their tests mostly wait. `Unit`
/// runs alone, because it fills all cores. `Ebpf`, `Smoke` and `Machines` come late in their lanes, because
/// lint needs the CPU first in CI.
pub const STAGES: [&[Lane]; 3] = [
    &[&[Layer::Unit]],
    &[
        &[Layer::Swarm, Layer::Web, Layer::Smoke],
        &[Layer::Basics, Layer::Cluster, Layer::Machines],
        &[
            Layer::Pages,
            Layer::Oracle,
            Layer::Node,
            Layer::Ebpf,
            Layer::Topologies,
        ],
    ],
    MEASURING,
];

/// These layers check whether and how long connections are interrupted. They run alone and last.
pub const MEASURING: &[Lane] = &[&[Layer::Faults, Layer::Ingress]];

impl Layer {
    /// The layers of `cargo xtask test`.
    pub const DEFAULT: [Layer; 3] = [Layer::Unit, Layer::Ebpf, Layer::Basics];

    /// Returns the layers of `cargo xtask test --all`.
    pub fn all() -> Vec<Layer> {
        let layers = Layer::value_variants().iter().copied();
        layers
            .filter(|layer| layer.topic().is_none() && *layer != Layer::Basics)
            .collect()
    }

    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the topic of a search. A search runs only if it is named.
    pub fn topic(self) -> Option<&'static str> {
        match self {
            Layer::Simulation => Some("simulation"),
            Layer::Disks => Some("disks"),
            Layer::Fuzz => Some("fuzz"),
            Layer::Properties => Some("properties"),
            _ => None,
        }
    }

    pub fn jobs(self) -> &'static [Job] {
        match self {
            Layer::Unit | Layer::Disks | Layer::Properties => &[Job::Unit],
            Layer::Ebpf => &[Job::Isolated(&["ebpf"])],
            Layer::Basics => &[Job::Suite("cluster")],
            Layer::Pages => &[Job::Isolated(&["pages", "browser"])],
            Layer::Node => &[
                Job::IgnoredUnit,
                Job::Isolated(&["wireguard", "acme", "absent", "folders", "simulation"]),
                Job::Suite("network"),
            ],
            Layer::Cluster => &[
                Job::Suite("cluster"),
                Job::Suite("harness"),
                Job::Suite("docker29"),
            ],
            Layer::Swarm => &[Job::Suite("swarm")],
            Layer::Web => &[Job::Suite("web")],
            Layer::Topologies => &[Job::Suite("topologies")],
            Layer::Oracle => &[Job::Suite("oracle")],
            Layer::Faults => &[Job::Isolated(&["faults"])],
            Layer::Ingress => &[Job::Suite("ingress")],
            Layer::Machines => &[Job::Suite("machines")],
            Layer::Smoke => &[Job::Smoke],
            Layer::Simulation => &[Job::Isolated(&["simulation"])],
            Layer::Fuzz => &[Job::Unit, Job::Isolated(&["ebpf"])],
        }
    }

    /// Returns what `setup` must install, besides the tools that compile the agent and run the tests.
    pub fn purposes(self) -> &'static [Purpose] {
        match self {
            Layer::Unit | Layer::Disks | Layer::Properties => &[],
            Layer::Ebpf | Layer::Basics | Layer::Simulation | Layer::Fuzz => &[Purpose::Nodes],
            Layer::Topologies => &[
                Purpose::Nodes,
                Purpose::Tests,
                Purpose::NewestEngine,
                Purpose::Rootfs,
                Purpose::Benches,
            ],
            Layer::Machines => Purpose::TEST_MACHINES,
            Layer::Smoke => &[Purpose::Nodes, Purpose::Certificates, Purpose::Benches],
            _ => Purpose::TEST,
        }
    }

    pub fn requirements(self) -> Vec<Requirement> {
        match self {
            Layer::Unit | Layer::Disks | Layer::Properties => Vec::new(),
            Layer::Pages | Layer::Simulation => vec![NAMESPACES],
            Layer::Node | Layer::Cluster | Layer::Faults | Layer::Smoke => [NODES, &[LOOP_DEVICES]].concat(),
            _ => NODES.into(),
        }
    }

    pub fn needs_root(self) -> bool {
        !self.requirements().is_empty()
    }

    pub fn needs_ebpf_programs(self) -> bool {
        !matches!(
            self,
            Layer::Unit | Layer::Disks | Layer::Properties | Layer::Simulation
        )
    }

    /// Returns whether the tests start nodes with the program `skep`.
    pub fn has_nodes(self) -> bool {
        self.topic().is_none() && !matches!(self, Layer::Unit | Layer::Pages | Layer::Ebpf | Layer::Node)
    }

    /// Returns the default values of environment variables for the layer's tests.
    pub fn environment(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Layer::Cluster | Layer::Swarm | Layer::Web | Layer::Topologies => &[(engine::VARIABLE, "newest")],
            _ => &[],
        }
    }
}

/// Returns cargo's arguments that select the targets of all these layers.
pub fn targets(layers: &[Layer]) -> Vec<&'static str> {
    let jobs = layers.iter().flat_map(|layer| layer.jobs());
    let mut arguments = Vec::new();
    for argument in jobs.flat_map(|job| job.targets()) {
        // Cargo refuses a repeated flag.
        if !(["--lib", "--bins"].contains(&argument) && arguments.contains(&argument)) {
            arguments.push(argument);
        }
    }
    arguments
}

/// Returns the wanted layers of a stage, without the lanes that have none.
pub fn lanes(stage: &[Lane], wanted: &[Layer]) -> Vec<Vec<Layer>> {
    let chosen = |lane: &Lane| Vec::from_iter(lane.iter().copied().filter(|layer| wanted.contains(layer)));
    stage.iter().map(chosen).filter(|lane| !lane.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::step;

    #[test]
    fn each_layer_runs_once_and_is_shown_if_it_runs_alone() {
        for layer in Layer::all().into_iter().chain(Layer::DEFAULT) {
            let lanes: Vec<Vec<Layer>> = STAGES.iter().flat_map(|stage| lanes(stage, &[layer])).collect();
            assert_eq!(lanes, [[layer]]);
        }
    }

    #[test]
    fn each_test_target_has_a_layer_and_plain_cargo_runs_only_unit() {
        let mut cargo = step::cargo(&["metadata", "--format-version", "1", "--no-deps", "--offline"]);
        let metadata: Value = serde_json::from_slice(&cargo.output().unwrap().stdout).unwrap();
        let packages = metadata["packages"].as_array().unwrap();
        let found = packages
            .iter()
            .flat_map(|package| package["targets"].as_array().unwrap());
        for target in found.filter(|target| target["kind"][0] == "test") {
            let name = target["name"].as_str().unwrap();
            // `chaos` runs for a given duration, and only on request.
            assert!(
                name == "chaos" || targets(&Layer::all()).contains(&name),
                "{name} is in no layer"
            );
            let is_unit = Job::Unit.targets().contains(&name);
            assert_eq!(
                target["test"], is_unit,
                "{name} needs `test = {is_unit}` in its Cargo.toml"
            );
        }
    }
}
