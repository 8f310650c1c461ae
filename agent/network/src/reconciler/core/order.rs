//! The steps of the network reconciler, and the order that safety needs.
//!
//! - Steps run in the order of [`STEPS`]. A failed step holds back only the steps that name it in `needs`.
//!   All others go on, with the values that were last written.
//! - A container joins a network, and a Raft index counts as applied, only when the steps in
//!   [`CONTAINER_START`] have succeeded.
//! - A task whose host ports have an allow list, or are subject to bans, starts only when the steps in
//!   [`PORT_RULES`] have succeeded, too.
//! - A step that fails leaves its old rules in the kernel. No step that enforces policy, allow lists or bans
//!   needs another step, so no unrelated failure holds back a stricter rule. Steps run one at a time,
//!   but a slow `nft` goes on in the background while its step waits.
//! - Encryption depends on no step. The eBPF programs send an encrypted network's packets into the tunnel or
//!   drop them. The driver waits for the tunnel before a container joins such a network.

use Input::*;

/// Something that makes a step run when it changes or occurs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Input {
    // Events.
    /// Occurs every few seconds. It is for changes in the kernel and in files that cause no event.
    Timer,
    /// The driver waits for the result of this pass.
    Request,
    /// An interface, address, route or routing rule of the host has changed.
    LinkEvent,
    /// An IPsec policy of the host has changed.
    IpsecEvent,
    /// The driver has changed its endpoints.
    DriverEvent,
    /// Another program has removed Skep's nftables table.
    FirewallLoss,
    /// The task that loads the bans into the firewall has succeeded or failed.
    BanTableEvent,
    /// A slow `nft` of another step has succeeded or failed.
    NftEvent,
    /// The user has run `skep ingress confirm`.
    Confirmation,

    // Values from other tasks.
    Assignments,
    /// This node's tasks that have ended.
    EndedTasks,
    /// The processes of this node's tasks that have a mount.
    TaskProcesses,
    /// The liveness and the ended tasks of all nodes.
    Health,
    TunnelAddresses,
    /// Whether the host's own rules apply to the routing mesh.
    DockerUser,
    UfwRules,
    /// Whether this node may reply directly in mode `dsr`.
    DsrAllowed,
    /// This node's end of the network for the test of offloads.
    TestEndpoint,

    // Values that steps write.
    /// The name servers behind the stub of systemd-resolved.
    StubUpstreams,
    /// The host's interfaces and routes. Every reading counts as a change: an equal reading may mean that a
    /// repair was undone.
    Snapshot,
    /// The endpoints as the driver knows them.
    DriverEndpoints,
    /// Which bridges are Docker's.
    BridgeOwners,
    NodeLinks,
    Mtu,
    /// Changes when the eBPF programs are loaded again. It has no value.
    Programs,
    /// The interface of each floating IP.
    Placements,
    Uplinks,
    /// The published ports that another process has bound.
    OccupiedPorts,
    /// The endpoints, including their IPv6 addresses on the ingress network.
    Endpoints,
    /// The IPv6 addresses on Skep's interfaces to which the host forwards packets.
    RoutedIpv6,
    Gwbridge,
    /// The bridges that containers may reach.
    OpenBridges,
    /// The bridges that only switch the LAN's frames.
    SwitchingBridges,
    /// The ports on bridges that belong to containers on overlay networks.
    BridgePorts,
    /// The ports that are forwarded during a migration from Docker Swarm.
    ForwardedPorts,
    Bans,
    IpsecPolicies,
    /// The desired contents of the eBPF maps.
    Tables,
    /// The rules of ufw that apply to each published port.
    UfwPlan,
    /// The leases of the floating IPs that this node is ready to serve.
    Leases,
}

/// A part of the node's network that is updated on its own. See [`STEPS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    EndedTasks,
    NameServers,
    Interfaces,
    Links,
    Programs,
    Veths,
    MeshRoutes,
    FloatingIps,
    Uplinks,
    HostPorts,
    MeshPorts,
    MeshIpv6,
    EgressIpv6,
    Bridges,
    PolicyRouting,
    PortForwarding,
    Bans,
    Ipsec,
    Tables,
    BanTable,
    Maps,
    Dns,
    Gateway,
    Leases,
    Probes,
    TaskDevices,
    Zones,
    Firewall,
}

/// All steps, in the order in which they run. A step comes after the steps that write its inputs. The
/// comments give the other reasons for a step's position.
#[rustfmt::skip]
pub const STEPS: &[StepSpec] = &[
    // First, because other nodes send traffic to these tasks until they are told.
    step(Step::EndedTasks, "the list of ended tasks")
        .reads(&[EndedTasks]),
    step(Step::NameServers, "the node's name servers")
        .reads(&[Timer, Request])
        .writes(&[StubUpstreams]),
    step(Step::Interfaces, "the list of interfaces")
        .reads(&[Timer, Request, LinkEvent, DriverEvent])
        .writes(&[Snapshot, DriverEndpoints, BridgeOwners]),
    // The steps that repair interfaces and routes need `Interfaces`, because an old snapshot shows no drift.
    step(Step::Links, "Skep's interfaces")
        .reads(&[Snapshot])
        .writes(&[NodeLinks, Mtu])
        .needs(&[Step::Interfaces]),
    step(Step::Programs, "the eBPF programs")
        .reads(&[NodeLinks])
        .writes(&[Programs]),
    step(Step::Veths, "the containers' interfaces")
        .reads(&[Snapshot, DriverEndpoints, Timer])
        .needs(&[Step::Interfaces]),
    step(Step::MeshRoutes, "the routes to published ports")
        .reads(&[Snapshot, NodeLinks])
        .needs(&[Step::Interfaces]),
    step(Step::FloatingIps, "the interfaces of floating IPs")
        .reads(&[Assignments, Snapshot])
        .writes(&[Placements]),
    step(Step::Uplinks, "the list of uplinks")
        .reads(&[Assignments, Snapshot, BridgeOwners, Placements])
        .writes(&[Uplinks]),
    // Before `MeshPorts`, so that a running container keeps its host port after a restart of the agent.
    step(Step::HostPorts, "the containers' host ports")
        .reads(&[Snapshot]),
    step(Step::MeshPorts, "the reservations of published ports")
        .reads(&[Assignments, Uplinks])
        .writes(&[OccupiedPorts]),
    step(Step::MeshIpv6, "the tasks' IPv6 addresses")
        .reads(&[Assignments, Snapshot, DriverEndpoints])
        .writes(&[Endpoints]),
    step(Step::EgressIpv6, "the containers' IPv6 path to the outside")
        .reads(&[Snapshot, Endpoints, Timer])
        .writes(&[RoutedIpv6])
        .needs(&[Step::Interfaces]),
    step(Step::Bridges, "the containers' addresses on docker_gwbridge")
        .reads(&[Snapshot, BridgeOwners, DriverEndpoints, Uplinks, Mtu])
        .writes(&[Gwbridge, OpenBridges, SwitchingBridges, BridgePorts]),
    // After the steps that add routes, so that a container's routes are copied before it starts.
    step(Step::PolicyRouting, "the routing rules for containers")
        .reads(&[Snapshot])
        .needs(&[Step::Interfaces]),
    step(Step::PortForwarding, "the forwarded ports of the migration")
        .reads(&[Timer, Request])
        .writes(&[ForwardedPorts]),
    // Before `Maps`, so that a new port is never open to a banned client.
    step(Step::Bans, "the deny list")
        .reads(&[Assignments, ForwardedPorts, Programs])
        .writes(&[Bans]),
    step(Step::Ipsec, "the list of the host's IPsec policies")
        .reads(&[Timer, IpsecEvent])
        .writes(&[IpsecPolicies]),
    step(Step::Tables, "the data plane's tables")
        .reads(&[
            Assignments, Health, Endpoints, TunnelAddresses, DockerUser, DsrAllowed, Mtu,
            Uplinks, OccupiedPorts, Placements, Gwbridge, ForwardedPorts, IpsecPolicies,
            UfwRules, BridgeOwners, Confirmation, TestEndpoint,
        ])
        .writes(&[Tables, UfwPlan]),
    step(Step::BanTable, "the deny list in the firewall")
        .reads(&[Bans, Tables, BanTableEvent, FirewallLoss]),
    // Overlays, the mesh, policy and allow lists share this step. The loader orders their writes, so that an
    // endpoint or a port never appears before its rules. `Placements` has MAC addresses that the maps
    // contain.
    step(Step::Maps, "the eBPF maps")
        .reads(&[Tables, Health, Endpoints, Programs, Placements, Timer]),
    // `Dns`, `Gateway` and `Zones` come after `Maps`, so that a new address works when clients learn it. They
    // do not need `Maps`, because they must still stop handing out the addresses that are gone.
    step(Step::Dns, "the containers' DNS")
        .reads(&[Assignments, Health, Endpoints, Gwbridge, Uplinks, StubUpstreams]),
    step(Step::Gateway, "the gateway's configuration")
        .reads(&[Assignments, Health, Endpoints, Bans, Gwbridge, Uplinks]),
    // A node must not compete for a floating IP that it cannot serve.
    step(Step::Leases, "the leases of floating IPs")
        .reads(&[Assignments])
        .writes(&[Leases])
        .needs(&[Step::FloatingIps, Step::Maps]),
    // Does not need `Maps`: a node with old keys or peers would count as dead although its tasks still work.
    step(Step::Probes, "the probes")
        .reads(&[Assignments, EndedTasks, Leases]),
    // After `Maps`, which loads the programs again at the end of an upgrade.
    step(Step::TaskDevices, "the list of running tasks in the data plane")
        .reads(&[TaskProcesses, Programs, Timer]),
    // The steps that run `nft` come last, because it is slow on a busy machine.
    step(Step::Zones, "the DNS server for the swarm's zones")
        .reads(&[Assignments, Health, Uplinks, FirewallLoss, NftEvent, Timer]),
    step(Step::Firewall, "the firewall")
        .reads(&[
            Assignments, Tables, Endpoints, RoutedIpv6, Uplinks, OccupiedPorts, BridgeOwners, OpenBridges,
            SwitchingBridges, BridgePorts, Snapshot, NodeLinks, DockerUser, FirewallLoss, NftEvent, Timer,
            UfwPlan, ForwardedPorts, Confirmation,
        ]),
];

/// The steps that put a container's interface, policy, names and firewall rules in force.
pub const CONTAINER_START: &[Step] = &[
    Step::Interfaces,
    Step::Links,
    Step::Programs,
    Step::Tables,
    Step::Maps,
    Step::Dns,
    Step::Firewall,
];

/// The steps that a task with restricted host ports needs in addition to [`CONTAINER_START`]. Other
/// containers and the managers do not wait for them, because a long deny list loads slowly.
pub const PORT_RULES: &[Step] = &[Step::Bans, Step::BanTable];

/// The declaration of one step.
#[derive(Debug)]
pub struct StepSpec {
    pub step: Step,
    /// What the step updates. It completes the message "cannot update ...".
    pub subject: &'static str,
    /// The step runs when one of these changes. It may read no other value.
    pub inputs: &'static [Input],
    /// The values that the step writes. It writes them even if it then fails, unless the old ones are still
    /// true.
    pub outputs: &'static [Input],
    /// The step is held back until these steps have succeeded with their current inputs.
    pub needs: &'static [Step],
}

const fn step(step: Step, subject: &'static str) -> StepSpec {
    StepSpec {
        step,
        subject,
        inputs: &[],
        outputs: &[],
        needs: &[],
    }
}

impl StepSpec {
    const fn reads(self, inputs: &'static [Input]) -> Self {
        Self { inputs, ..self }
    }

    const fn writes(self, outputs: &'static [Input]) -> Self {
        Self { outputs, ..self }
    }

    const fn needs(self, needs: &'static [Step]) -> Self {
        Self { needs, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One pass must be enough. Otherwise an index would count as applied while a step is still due.
    #[test]
    fn no_step_depends_on_a_later_one() {
        for (position, spec) in STEPS.iter().enumerate() {
            for later in &STEPS[position..] {
                let is_read = later.outputs.iter().any(|output| spec.inputs.contains(output));
                assert!(
                    !is_read && !spec.needs.contains(&later.step),
                    "{:?} depends on {:?}",
                    spec.step,
                    later.step
                );
            }
        }
    }

    #[test]
    fn steps_are_listed_once_and_in_the_order_of_their_enum() {
        let numbers = Vec::from_iter(STEPS.iter().map(|spec| spec.step as usize));
        assert_eq!(numbers, Vec::from_iter(0..=Step::Firewall as usize));
    }
}
