//! Faults that last until the conditions of every manager show each object that they break.

use crate::health::wait_until_noticed;
use crate::host::Host;
use crate::services::Services;
use crate::world::World;

#[derive(Clone, Copy, Debug)]
enum LastingFault {
    WorkerIsOff,
    ManagerIsOff,
    MajorityIsOff,
    EngineIsDown,
    ServiceCrashes,
}

const ALL: [LastingFault; 5] = [
    LastingFault::WorkerIsOff,
    LastingFault::ManagerIsOff,
    LastingFault::MajorityIsOff,
    LastingFault::EngineIsDown,
    LastingFault::ServiceCrashes,
];

/// Causes one fault in a healthy swarm, and ends it when it was noticed. `health::wait` repairs a service.
pub async fn inject(world: &World, services: &Services) {
    let fault = world.pick(&ALL).unwrap();
    tracing::info!("FAULT {fault:?}");
    let (managers, workers) = world.hosts.split_at(world.plan.managers);
    match fault {
        LastingFault::WorkerIsOff => switch_off(world, &workers[..1]).await,
        LastingFault::ManagerIsOff => switch_off(world, &managers[..1]).await,
        LastingFault::MajorityIsOff => switch_off(world, &managers[..=managers.len() / 2]).await,
        LastingFault::EngineIsDown => {
            let host = &world.hosts[world.below(world.hosts.len())];
            let node_id = host.node_id().expect("the host is in the swarm");
            host.engine.lock().stop();
            wait_until_noticed(world, "node", &node_id).await;
            host.engine.lock().is_down = false;
        }
        LastingFault::ServiceCrashes => {
            let name = services.create_broken(world).await;
            for kind in ["service", "published-port"] {
                wait_until_noticed(world, kind, &name).await;
            }
        }
    }
}

async fn switch_off(world: &World, hosts: &[Host]) {
    let node_ids = Vec::from_iter(
        hosts
            .iter()
            .map(|host| host.node_id().expect("the host is in the swarm")),
    );
    let has_manager = hosts.iter().any(Host::is_manager);
    for host in hosts {
        host.cut_power(&mut world.chance.lock());
    }
    if has_manager {
        wait_until_noticed(world, "managers", "").await;
    }
    for node_id in &node_ids {
        for kind in ["node", "disks"] {
            wait_until_noticed(world, kind, node_id).await;
        }
    }
    for host in hosts {
        host.start();
    }
}
