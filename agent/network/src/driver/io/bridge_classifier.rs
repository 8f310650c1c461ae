//! Queries the Engine whenever a bridge appears or disappears, to learn which of the host's bridges belong to
//! Docker. `bridges/core/gwbridge.rs` uses the result. Also notices when `docker_gwbridge` is removed or filtered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;
use skep_docker::engine::Engine;
use skep_host::error_format::chain;
use skep_model::GWBRIDGE;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::driver::io::local_networks::LocalNetworks;
use crate::firewall::core::docker_user::DockerUser;
use crate::{Driver, NetworkError};

/// How long to wait before classifying a new bridge. Docker creates a bridge before it lists the network, so
/// the bridge would at first not seem to be Docker's.
const SETTLE_DELAY: Duration = Duration::from_secs(2);
/// How often the bridges that are not Docker's are checked again. Docker can adopt such a bridge without any
/// change to the interfaces.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often `docker_gwbridge` is checked otherwise. Its removal does not change the interfaces either.
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps track of which bridges belong to Docker. `interfaces` has the names of all bridges of the host.
pub async fn run(
    engine: Engine,
    driver: Driver,
    networks: Arc<LocalNetworks>,
    mut interfaces: watch::Receiver<BTreeSet<String>>,
    mut rules: watch::Receiver<DockerUser>,
) {
    loop {
        let names = interfaces.borrow_and_update().clone();
        sleep(SETTLE_DELAY).await;
        let is_filtered = rules.borrow_and_update().is_bridge_filtered;
        if let Err(error) = networks.repair_gwbridge(is_filtered).await {
            tracing::debug!(error = %chain(&error), "cannot repair docker_gwbridge yet");
        }
        if let Err(error) = classify(&engine, &driver, names, is_filtered).await {
            tracing::debug!(error = %chain(&error), "cannot classify the host's bridges yet");
            continue;
        }
        let interval = match driver.bridges().await.foreign.is_empty() && !is_filtered {
            true => REPAIR_INTERVAL,
            false => RECHECK_INTERVAL,
        };
        tokio::select! {
            () = timer_grid::sleep(interval) => {}
            Ok(()) = rules.changed() => {}
            changed = interfaces.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

async fn classify(
    engine: &Engine,
    driver: &Driver,
    mut foreign: BTreeSet<String>,
    is_filtered: bool,
) -> Result<(), NetworkError> {
    // `foreign` is empty if the host has no bridge, or if the first network update has not listed the
    // interfaces yet.
    if foreign.is_empty() {
        return Ok(());
    }
    let networks = engine.bridge_networks().await?;
    let snapshot = driver.links().snapshot().await?;
    // Record a bridge as foreign (not Docker's) only if it still exists. A bridge that has vanished during
    // `SETTLE_DELAY` may have been Docker's, and Docker may create it again under the same name.
    foreign.retain(|name| !networks.contains_key(name) && snapshot.bridges.contains(name));
    let gwbridge = networks
        .into_iter()
        .find_map(|(interface, name)| (name == GWBRIDGE).then_some(interface));
    // The bridge outlasts its network.
    let gwbridge = gwbridge.or(driver.bridges().await.gwbridge);
    foreign.remove(gwbridge.as_deref().unwrap_or(GWBRIDGE));
    let residents = match is_filtered {
        true => engine.container_names_on_network(GWBRIDGE).await?,
        false => Vec::new(),
    };
    let updated = driver.update_bridges(|bridges| {
        bridges.gwbridge = gwbridge;
        bridges.foreign = foreign;
        bridges.residents = residents;
    });
    Ok(updated.await?)
}
