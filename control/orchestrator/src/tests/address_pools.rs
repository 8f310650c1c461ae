//! Tests that subnets are allocated from the pools of `docker swarm init --default-addr-pool`, and that freed
//! subnets return there.

use ipnet::Ipv4Net;
use proptest::prelude::*;
use skep_model::*;

use super::world::*;
use crate::state::{ClusterState, QUARANTINE_PERIOD};

fn subnets(state: &ClusterState) -> Vec<Ipv4Net> {
    let configs = state.networks.values().flat_map(|n| &n.ipam);
    configs.map(|c| c.subnet.parse().unwrap()).collect()
}

fn create(world: &mut World, id: String) -> bool {
    let mut spec = NetworkSpec::default();
    spec.name.clone_from(&id);
    let change = Change::CreateNetwork(CreateNetwork { id: id.into(), spec });
    world.apply(change).rejection.is_none()
}

proptest! {
    #[test]
    fn exhausted_pools_reuse_freed_subnets(bits in 24u32..28, more in 0u32..3, removed in any::<prop::sample::Index>()) {
        let pools = ["172.20.4.0", "10.9.0.0"].map(|start| format!("{start}/{bits}"));
        let mut world = World::with_cluster(Cluster {
 level: LEVEL,
            default_address_pools: pools.to_vec(),
            subnet_size: bits + more,
            ..Default::default()
        });
        // The ingress network uses the first subnet.
        let capacity = (2 << more) - 1;
        for number in 0..capacity {
            let id = format!("n{number}");
            prop_assert!(create(&mut world, id));
        }
        prop_assert!(!create(&mut world, "full".to_string()));
        let all = subnets(&world.state);
        let pools = pools.map(|pool| pool.parse::<Ipv4Net>().unwrap());
        for (n, one) in all.iter().enumerate() {
            prop_assert!(pools.iter().any(|pool| pool.contains(one)));
            prop_assert!(all[n + 1..].iter().all(|other| !one.contains(other) && !other.contains(one)));
        }
        let id = format!("n{}", removed.index(capacity));
        let freed = world.state.networks[id.as_str()].ipam[0].subnet.clone();
        let removed = world.apply(Change::RemoveNetwork(RemoveNetwork { id: id.into() }));
        prop_assert!(removed.rejection.is_none());
        world.now += QUARANTINE_PERIOD;
        prop_assert!(create(&mut world, "again".to_string()));
        prop_assert_eq!(&world.state.networks["again"].ipam[0].subnet, &freed);
    }
}

#[test]
fn a_task_that_is_also_on_a_bridge_gets_a_freed_address() {
    let mut world = World::new();
    world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
    for (name, driver, subnet) in [
        ("small", "overlay", "192.168.7.0/29"),
        ("lan", "bridge", "192.168.8.0/24"),
    ] {
        let mut spec = NetworkSpec {
            name: name.into(),
            driver: driver.into(),
            ..Default::default()
        };
        spec.ipam.get_or_insert_default().configs.push(IpamConfig {
            subnet: subnet.into(),
            ..Default::default()
        });
        let applied = world.apply(Change::CreateNetwork(CreateNetwork {
            id: name.into(),
            spec,
        }));
        assert_eq!(applied.rejection, None);
    }
    // The subnet holds the gateway, two virtual IPs and three tasks.
    for (name, replicas) in [("first", 3), ("second", 1)] {
        let mut spec = service_spec(name, replicas);
        let attach = |name: &str| NetworkAttachmentConfig {
            target: name.into(),
            ..Default::default()
        };
        spec.task.networks = ["small", "lan"].map(attach).into();
        world.apply(Change::CreateService(CreateService {
            id: name.into(),
            spec,
        }));
        world.settle();
    }
    assert!(world.task("second.1").is_none());
    world.apply(Change::RemoveService(RemoveService { id: "first".into() }));
    world.settle();
    assert_eq!(world.task("second.1").unwrap().status.state(), TaskState::Running);
}
