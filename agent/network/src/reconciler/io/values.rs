//! The values that steps read and write. [`Input`] describes each of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use skep_ebpf_loader::{GwbridgeEntry, Tables};
use skep_failover::Lease;
use skep_model::Assignments;

use crate::access::core::confined_bridges::BridgePorts;
use crate::access::core::deny_list::DenyRules;
use crate::bridges::core::gwbridge::Bridges;
use crate::connectivity::core::offloads::TestEndpoint;
use crate::core::endpoint::Endpoints;
use crate::core::ports::Port;
use crate::firewall::core::docker_user::DockerUser;
use crate::firewall::core::ufw::plan::Plan;
use crate::firewall::core::ufw::rules::Rules;
use crate::floating_ip::core::placement::Placements;
use crate::ipsec::core::policies::Selector;
use crate::links::core::interfaces::Snapshot;
use crate::links::core::uplinks::Uplinks;
use crate::links::io::node_links::NodeLinks;
use crate::overlay::core::backends::Backends;
use crate::peers::core::health::NodeHealth;
use crate::port_forwarding::core::host::HostTable;
use crate::reconciler::core::order::Input;
use crate::reconciler::core::step_run::{StepRun, Value};

pub struct Values {
    pub assignments: Value<Arc<Assignments>>,
    pub ended_tasks: Value<Arc<BTreeSet<u64>>>,
    pub task_processes: Value<Arc<BTreeMap<u32, i64>>>,
    pub health: Value<NodeHealth>,
    pub tunnel_addresses: Value<Arc<BTreeMap<u32, Vec<Ipv4Addr>>>>,
    pub docker_user: Value<DockerUser>,
    pub ufw_rules: Value<Option<Arc<Rules>>>,
    pub is_dsr_allowed: Value<bool>,
    pub test_endpoint: Value<Option<TestEndpoint>>,
    pub stub_upstreams: Value<Vec<SocketAddr>>,
    pub snapshot: Value<Snapshot>,
    pub driver_endpoints: Value<Arc<Endpoints>>,
    pub bridge_owners: Value<Bridges>,
    pub node_links: Value<NodeLinks>,
    pub mtu: Value<u32>,
    pub placements: Value<Placements>,
    pub uplinks: Value<Uplinks>,
    pub occupied_ports: Value<BTreeSet<Port>>,
    pub endpoints: Value<Endpoints>,
    pub routed_ipv6: Value<BTreeSet<Ipv6Addr>>,
    pub gwbridge: Value<Option<GwbridgeEntry>>,
    pub open_bridges: Value<BTreeSet<u32>>,
    pub switching_bridges: Value<BTreeSet<u32>>,
    pub bridge_ports: Value<BridgePorts>,
    pub forwarded_ports: Value<Option<HostTable>>,
    pub bans: Value<DenyRules>,
    pub ipsec_policies: Value<Vec<Selector>>,
    pub tables: Value<Tables>,
    pub ufw_plan: Value<Plan>,
    pub leases: Value<Vec<Lease>>,
}

impl Values {
    /// The arguments are the values that may not be written yet when a step reads them. An empty value in
    /// their place would make later steps remove the state that an earlier agent left.
    pub fn new(
        snapshot: Snapshot,
        node_links: NodeLinks,
        mtu: u32,
        docker_user: DockerUser,
        ufw_rules: Option<Arc<Rules>>,
    ) -> Self {
        Self {
            assignments: empty(Input::Assignments),
            ended_tasks: empty(Input::EndedTasks),
            task_processes: empty(Input::TaskProcesses),
            health: empty(Input::Health),
            tunnel_addresses: empty(Input::TunnelAddresses),
            docker_user: Value::new(Input::DockerUser, docker_user),
            ufw_rules: Value::new(Input::UfwRules, ufw_rules),
            is_dsr_allowed: empty(Input::DsrAllowed),
            test_endpoint: empty(Input::TestEndpoint),
            stub_upstreams: empty(Input::StubUpstreams),
            snapshot: Value::new(Input::Snapshot, snapshot),
            driver_endpoints: empty(Input::DriverEndpoints),
            bridge_owners: empty(Input::BridgeOwners),
            node_links: Value::new(Input::NodeLinks, node_links),
            mtu: Value::new(Input::Mtu, mtu),
            placements: empty(Input::Placements),
            uplinks: empty(Input::Uplinks),
            occupied_ports: empty(Input::OccupiedPorts),
            endpoints: empty(Input::Endpoints),
            routed_ipv6: empty(Input::RoutedIpv6),
            gwbridge: empty(Input::Gwbridge),
            open_bridges: empty(Input::OpenBridges),
            switching_bridges: empty(Input::SwitchingBridges),
            bridge_ports: empty(Input::BridgePorts),
            forwarded_ports: empty(Input::ForwardedPorts),
            bans: empty(Input::Bans),
            ipsec_policies: empty(Input::IpsecPolicies),
            tables: empty(Input::Tables),
            ufw_plan: empty(Input::UfwPlan),
            leases: empty(Input::Leases),
        }
    }

    pub fn backends(&self, run: &StepRun) -> Backends<'_> {
        Backends {
            assignments: self.assignments.read(run),
            health: self.health.read(run),
            locals: self.endpoints.read(run),
        }
    }
}

fn empty<T: Default>(input: Input) -> Value<T> {
    Value::new(input, T::default())
}
