//! Holds the facts that a node has detected about itself, and the list of its problems. Together they form
//! the node's *self-report*. [`SelfReport::node_status`] turns the self-report into the node status for the
//! managers.
//!
//! To report a new kind of problem, add a [`Component`] here and call `SelfReporter::set_problem` where
//! the problem is found.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use prost::Message;
use skep_doctor::core::{closed_mesh, docker_rules};
use skep_manager::{NodeStatus, Reachability};
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::{
    Address, DatabaseMount, Dsr, FullDisk, NodeDescription, NodeFinding, Outage, ProviderReport, SpareImages,
    TunnelKey, Unenforced,
};

use super::engine_outage::REPLACE_AFTER;

/// Half of the max size of a description, and enough for about 2,000 databases.
const MAX_DATABASES_BYTES: usize = 128 << 10;

/// A component of the node that can have problems. `Status.Message` in `docker node inspect` lists the
/// problems in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Component {
    /// The state directory cannot be written.
    Storage,
    /// The network does not come up.
    NetworkStart,
    /// The Docker Engine does not respond, or is a release that tasks would crash.
    Engine,
    /// The network is up, but its containers do not reach those of other nodes.
    Outage,
    /// This node's manager fails to restart.
    Role,
    /// Metrics are enabled, but cannot be served.
    Metrics,
    /// This node's manager has lost data.
    ManagerData,
    /// This node's manager has stopped.
    Manager,
    /// Part of the last network reconciliation failed.
    Network,
    /// The connectivity tests between this node and others failed.
    Connectivity,
    /// The routes for BGP cannot be updated.
    Anycast,
    /// Docker's firewall rules are gone.
    DockerRules,
    /// The host's firewall closes all published ports.
    ClosedMesh,
    /// Tasks write to volumes in a directory that is no longer Docker's data root.
    DataRoot,
    /// Two containers run a database server on one directory.
    Databases,
    /// A database is in an anonymous volume below its mount.
    DatabaseMounts,
}

impl Component {
    /// Whether the node gets no new tasks while this component has a problem.
    fn blocks_scheduling(self) -> bool {
        matches!(
            self,
            Component::Storage | Component::NetworkStart | Component::Engine | Component::Outage
        )
    }

    /// Whether a finding with this id describes the problems of this component.
    fn is_described_by(self, id: &FindingId) -> bool {
        use FindingId as Id;
        match self {
            Component::Storage => *id == Id::Storage,
            Component::NetworkStart => *id == Id::Network,
            Component::Engine => *id == Id::DockerVersion,
            Component::Outage | Component::Anycast => *id == Id::NetworkProblem,
            Component::Role => *id == Id::Role,
            Component::Metrics => *id == Id::Metrics,
            Component::ManagerData => *id == Id::ManagerData,
            Component::Manager => *id == Id::Manager,
            Component::Network => matches!(
                id,
                Id::NetworkProblem
                    | Id::DockerUser
                    | Id::FlowTable
                    | Id::UfwClosed
                    | Id::UfwRule
                    | Id::Unconfirmed
            ),
            Component::Connectivity => matches!(
                id,
                Id::PeerProbes
                    | Id::PeerVxlan
                    | Id::PeerMtu
                    | Id::PeerOffloads
                    | Id::PeerWireguard
                    | Id::PeerManager
                    | Id::PeerNat
                    | Id::PeerDuplicate
            ),
            Component::DockerRules => *id == Id::DockerRules,
            Component::ClosedMesh => *id == Id::FirewallClosed,
            Component::DataRoot => *id == Id::DockerDataRoot,
            Component::Databases => *id == Id::DatabaseServers,
            Component::DatabaseMounts => *id == Id::DatabaseMount,
        }
    }

    /// The check name and the remedy that `skep status` and `skep doctor` show with a problem. Returns `None`
    /// if they depend on further facts; `daemon/node_problems.rs` then chooses them.
    fn advice(self) -> Option<(FindingId, Advice)> {
        match self {
            Component::Metrics => Some((
                FindingId::Metrics,
                Advice::new(
                    "choose another port with skep metrics on --listen PORT, or stop the program that has it",
                    "ss -ltnp",
                ),
            )),
            Component::Anycast => Some((
                FindingId::NetworkProblem,
                Advice::new(
                    "the agent retries every second; see its routes",
                    "ip route show table 7946",
                ),
            )),
            Component::DockerRules => Some((FindingId::DockerRules, docker_rules::advice())),
            Component::ClosedMesh => Some((FindingId::FirewallClosed, closed_mesh::advice())),
            Component::DataRoot => Some((
                FindingId::DockerDataRoot,
                Advice::new(
                    "update no service yet. Stop Docker, copy the volumes of these tasks to the new directory again, and start Docker. See the new directory",
                    "docker info --format '{{.DockerRootDir}}'",
                ),
            )),
            Component::Databases => Some((
                FindingId::DatabaseServers,
                Advice::new(
                    "dump the data of both servers, because each may have writes that the other lacks. Then keep one: scale the service down, or remove the other service or container. See the containers",
                    "docker ps",
                ),
            )),
            Component::DatabaseMounts => Some((
                FindingId::DatabaseMount,
                Advice::from(
                    "dump the data before the service is updated or restarted. Then move the mount to the path of the image's VOLUME, and load the dump",
                ),
            )),
            _ => None,
        }
    }
}

/// The facts and problems that the agent has found on this node. The Docker Engine's description is not
/// included.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SelfReport {
    /// The problem texts of each component. Never contains an empty list or an empty text.
    problems: BTreeMap<Component, Vec<String>>,
    /// The findings that `skep status` shows on this node. `daemon/finding_reporter.rs` keeps them current.
    pub node_findings: Vec<Finding>,
    /// The findings about the Docker Engine's settings.
    pub engine_findings: Vec<Finding>,
    /// This node's non-swarm networks, in CIDR notation.
    pub local_networks: Vec<String>,
    /// See [`NodeDescription::local_address`].
    pub local_address: String,
    /// See [`NodeDescription::other_addresses`].
    pub other_addresses: Vec<Address>,
    /// The result of the direct server return (DSR) test, as a [`skep_model::Dsr`] and as text. The test
    /// checks whether packets with another node's source address arrive here.
    pub dsr: (Dsr, String),
    /// Largest IP packet, in bytes, that containers of other nodes can send here; 0 until the network is up.
    pub mtu: u32,
    pub tunnel_keys: Vec<TunnelKey>,
    /// The cloud provider's status of this node's floating IPs. `None` without a `--floating-ip-hook`.
    pub provider: Option<ProviderReport>,
    /// See [`NodeDescription::full_disk`].
    pub full_disk: Option<FullDisk>,
    /// See [`NodeDescription::unenforced`].
    pub unenforced: Option<Unenforced>,
    /// See [`NodeDescription::paused_tasks`].
    pub paused_tasks: Vec<String>,
    /// See [`NodeDescription::databases`].
    pub databases: BTreeSet<DatabaseMount>,
    /// See [`NodeDescription::spare_images`].
    pub spare_images: Option<SpareImages>,
    /// See [`NodeDescription::unreachable_services`].
    pub unreachable_services: BTreeMap<String, u32>,
    /// See [`NodeDescription::address_conflicts`].
    pub address_conflicts: BTreeMap<u32, String>,
    pub outage: Outage,
    /// Whether Docker and its containers are stopping or stopped. See `docker_stop.rs`.
    pub is_docker_stopped: bool,
    /// Indexes of the nodes that are unreachable over overlay networks. `None` until all were tested.
    pub unreachable_nodes: Option<BTreeSet<u32>>,
}

impl SelfReport {
    /// Replaces the problems of one component. Empty texts are ignored.
    pub fn set_problems(&mut self, component: Component, texts: impl IntoIterator<Item = String>) {
        let texts = texts.into_iter().filter(|text| !text.is_empty());
        self.problems.insert(component, texts.collect());
        self.problems.retain(|_, texts| !texts.is_empty());
    }

    /// Keeps traffic and new tasks away from this node until [`Self::record_engine_response`].
    pub fn record_docker_stop(&mut self) {
        self.is_docker_stopped = true;
        self.outage = self.outage.max(Outage::Confirmed);
        self.set_problems(Component::Engine, ["Docker was stopped on this node".to_string()]);
    }

    /// Records that the Engine has not responded for `duration`, which is more than a restart takes.
    pub fn record_engine_outage(&mut self, duration: Duration) {
        self.outage = match duration >= REPLACE_AFTER {
            true => Outage::Prolonged,
            false => Outage::Confirmed,
        };
        if !self.is_docker_stopped {
            let text = "the Docker Engine of this node does not respond: see systemctl status docker";
            self.set_problems(Component::Engine, [text.to_string()]);
        }
    }

    /// Ends an outage or a stop. `defect` is the reason why the Engine still cannot run tasks.
    pub fn record_engine_response(&mut self, defect: Option<String>) {
        self.outage = Outage::None;
        self.is_docker_stopped = false;
        self.set_problems(Component::Engine, defect);
    }

    /// The first problem of a component.
    pub fn problem(&self, component: Component) -> Option<&String> {
        self.problems.get(&component)?.first()
    }

    fn problems(&self) -> impl Iterator<Item = (Component, &str)> {
        let components = self.problems.iter();
        components.flat_map(|(component, texts)| texts.iter().map(|text| (*component, text.as_str())))
    }

    /// Returns findings for the components that have a fixed check name and remedy.
    pub fn findings(&self) -> impl Iterator<Item = Finding> {
        let finding = |(component, text): (Component, &str)| {
            component
                .advice()
                .map(|(id, remedy)| Finding::error(id, text, remedy))
        };
        self.problems().filter_map(finding)
    }

    /// Lists all findings for the managers, and adds one for each problem that none of them describes.
    /// Merges the findings that have the same id and object.
    fn reported_findings(&self) -> Vec<NodeFinding> {
        let known = || self.node_findings.iter().chain(&self.engine_findings);
        let is_described = |component: Component| match component {
            // The findings about the Engine are from the time when it responded.
            Component::Engine if self.outage >= Outage::Confirmed => false,
            _ => known().any(|one| one.object.is_empty() && component.is_described_by(&one.id)),
        };
        let others = self.problems().filter(|(component, _)| !is_described(*component));
        let others = others.map(|(component, text)| {
            let id = if component == Component::Engine {
                FindingId::Docker
            } else {
                FindingId::Node
            };
            Finding::warning(id, text, "")
        });
        // The managers keep only the first findings. Those about the node have no service, and so come first.
        let mut texts: BTreeMap<(String, String), BTreeSet<String>> = BTreeMap::new();
        for finding in others.chain(known().cloned()) {
            texts
                .entry((finding.object, finding.id.to_string()))
                .or_default()
                .insert(finding.text);
        }
        let merged = texts.into_iter().map(|((service, id), texts)| NodeFinding {
            id,
            text: Vec::from_iter(texts).join("; "),
            service,
        });
        merged.collect()
    }

    /// Limits the list of databases, because the managers refuse an oversized description.
    fn reported_databases(&self) -> Vec<DatabaseMount> {
        let mut bytes = 0;
        let fitting = self.databases.iter().take_while(|database| {
            bytes += database.encoded_len();
            bytes <= MAX_DATABASES_BYTES
        });
        fitting.cloned().collect()
    }

    /// A network that does not come up puts nothing in force.
    fn current_unenforced(&self) -> Option<Unenforced> {
        match self.problem(Component::NetworkStart) {
            Some(_) => Some(Unenforced {
                all_ports: true,
                encryption: true,
                policy: true,
                ..Unenforced::default()
            }),
            None => self.unenforced.clone(),
        }
    }

    /// Builds the node status. `fixed` holds the fields that never change while the node is in its swarm.
    /// `engine` is the Docker Engine's description of the node. Without it, the description is partial.
    /// A partial description is sent too. Otherwise, after a reboot, the managers would keep the old MTU, which
    /// means that the node's network is up.
    pub fn node_status(&self, fixed: &NodeStatus, engine: Option<NodeDescription>) -> NodeStatus {
        let mut seen = BTreeSet::new();
        let texts = self.problems().map(|(_, text)| text);
        let texts: Vec<&str> = texts.filter(|text| seen.insert(*text)).collect();
        NodeStatus {
            description: Some(NodeDescription {
                local_networks: self.local_networks.clone(),
                local_address: self.local_address.clone(),
                other_addresses: self.other_addresses.clone(),
                dsr: self.dsr.0.into(),
                dsr_text: self.dsr.1.clone(),
                mtu: self.mtu,
                tunnel_keys: self.tunnel_keys.clone(),
                provider: self.provider.clone(),
                full_disk: self.full_disk.clone(),
                unenforced: self.current_unenforced(),
                paused_tasks: self.paused_tasks.clone(),
                databases: self.reported_databases(),
                spare_images: self.spare_images.clone(),
                unreachable_services: self.unreachable_services.clone(),
                address_conflicts: self.address_conflicts.clone(),
                agent_version: skep_common::version::get().to_string(),
                is_engine_down: self.outage >= Outage::Confirmed,
                is_engine_lost: self.outage >= Outage::Brief,
                is_partial: engine.is_none(),
                ..engine.unwrap_or_default()
            }),
            message: texts.join("; "),
            findings: self.reported_findings(),
            is_unschedulable: self
                .problems
                .keys()
                .any(|component| component.blocks_scheduling()),
            lacks_engine: self.outage >= Outage::Prolonged,
            reach: self.unreachable_nodes.as_ref().map(|nodes| Reachability {
                unreachable: nodes.iter().copied().collect(),
            }),
            ..fixed.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(problems: &[(Component, &str)]) -> SelfReport {
        let mut self_report = SelfReport::default();
        for (part, text) in problems {
            self_report.set_problems(*part, [text.to_string()]);
        }
        self_report
    }

    fn summary(problems: &[(Component, &str)]) -> (String, bool) {
        let hello = with(problems).node_status(&NodeStatus::default(), None);
        (hello.message, hello.is_unschedulable)
    }

    #[test]
    fn problems_are_sorted_by_severity_and_deduplicated() {
        let problems = [
            (Component::Connectivity, "c"),
            (Component::Network, "b"),
            (Component::Outage, "b"),
            (Component::Storage, "a"),
        ];
        assert_eq!(summary(&problems).0, "a; b; c");
    }

    #[test]
    fn only_container_problems_block_scheduling() {
        for part in [
            Component::Storage,
            Component::NetworkStart,
            Component::Engine,
            Component::Outage,
        ] {
            assert!(summary(&[(part, "x")]).1, "{part:?}");
        }
        for part in [
            Component::Role,
            Component::Metrics,
            Component::ManagerData,
            Component::Manager,
            Component::Network,
            Component::Connectivity,
            Component::ClosedMesh,
        ] {
            assert_eq!(summary(&[(part, "x")]), ("x".to_string(), false), "{part:?}");
        }
    }

    #[test]
    fn a_network_that_is_not_up_enforces_nothing() {
        let unenforced = |part| with(&[(part, "x")]).current_unenforced();
        assert!(unenforced(Component::NetworkStart).is_some_and(|found| found.all_ports && found.policy));
        assert_eq!(unenforced(Component::Storage), None);
    }

    #[test]
    fn resolved_problem_is_cleared() {
        assert_eq!(
            with(&[(Component::Engine, "x"), (Component::Engine, "")]),
            SelfReport::default()
        );
    }

    #[test]
    fn a_problem_with_advice_is_a_finding() {
        let self_report = with(&[(Component::Metrics, "taken"), (Component::Storage, "full")]);
        let found: Vec<_> = self_report
            .findings()
            .map(|found| (found.id, found.text))
            .collect();
        assert_eq!(found, [(FindingId::Metrics, "taken".to_string())]);
    }

    #[test]
    fn every_problem_and_finding_is_reported_once() {
        let mut self_report = with(&[
            (Component::Storage, "full"),
            (Component::Engine, "no response"),
            (Component::Outage, "cut"),
        ]);
        self_report.node_findings = vec![
            Finding::error(FindingId::Storage, "full, so the manager has stopped", ""),
            Finding::error(FindingId::Clock, "ahead", ""),
            Finding::error(FindingId::Clock, "still ahead", ""),
        ];
        self_report.engine_findings = vec![Finding::warning(FindingId::DockerStorage, "vfs", "")];
        let reported = self_report.node_status(&NodeStatus::default(), None).findings;
        let ids = Vec::from_iter(reported.iter().map(|finding| finding.id.as_str()));
        assert_eq!(ids, ["clock", "docker", "docker-storage", "node", "storage"]);
    }

    #[test]
    fn a_finding_describes_a_problem_whatever_its_wording() {
        let ids = |self_report: &SelfReport| {
            Vec::from_iter(
                self_report
                    .reported_findings()
                    .into_iter()
                    .map(|finding| finding.id),
            )
        };
        let mut self_report = with(&[(Component::Engine, "29.0.2 crashes")]);
        self_report.engine_findings = vec![Finding::error(FindingId::DockerVersion, "unsupported", "")];
        assert_eq!(ids(&self_report), ["docker-version"]);
        self_report.record_engine_outage(Duration::ZERO);
        assert_eq!(ids(&self_report), ["docker", "docker-version"]);
    }

    #[test]
    fn facts_are_added_to_the_description_of_the_engine() {
        let self_report = SelfReport {
            mtu: 1450,
            unreachable_nodes: Some([3].into()),
            ..SelfReport::default()
        };
        let engine = NodeDescription {
            hostname: "a".into(),
            ..NodeDescription::default()
        };
        let hello = self_report.node_status(&NodeStatus::default(), Some(engine));
        let description = hello.description.unwrap();
        assert_eq!((description.hostname.as_str(), description.mtu), ("a", 1450));
        assert_eq!(description.agent_version, skep_common::version::get());
        assert_eq!(hello.reach.unwrap().unreachable, [3]);
        assert!(!description.is_partial);
        let without_engine = self_report.node_status(&NodeStatus::default(), None);
        let description = without_engine.description.unwrap();
        assert_eq!((description.is_partial, description.mtu), (true, 1450));
    }
}
