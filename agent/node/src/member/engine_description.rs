//! Notifies the managers when the labels, plugins or findings of this node's Docker Engine change. Sets how often the
//! node polls the Engine and checks for new volume drivers. `agent/docker/src/engine/info.rs` defines what
//! is reported.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use skep_common::blocking::blocking;
use skep_common::timer_grid;
use skep_common::watch_channel::publish;
use skep_docker::engine::{Engine, EngineError};
use skep_doctor::core::engine::check;
use skep_host::error_format::chain;
use skep_host::io::system;
use skep_model::NodeDescription;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::state::SelfReporter;

/// The Engine's info is refreshed this often, regardless of events. Each request makes the Engine start two
/// processes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How often the Engine's plugin directories are polled. Plugins that register through a file cause no event.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until it is dropped. The task that connects to the Engine publishes the first description.
pub async fn run(
    engine: Engine,
    description: watch::Sender<Option<NodeDescription>>,
    reporter: SelfReporter,
) {
    let mut description_rx = description.subscribe();
    let mut known_drivers = BTreeSet::new();
    loop {
        // This wait cannot fail: this task holds a sender (`description`), so the channel stays open.
        if description_rx.wait_for(Option::is_some).await.is_err() {
            return;
        }
        description_rx.mark_unchanged();
        if let Err(error) = watch_engine(
            &engine,
            &description,
            &reporter,
            &mut description_rx,
            &mut known_drivers,
        )
        .await
        {
            tracing::debug!(error = %chain(&error), "describe this node");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Refreshes the description until the connection to the Engine is lost or reestablished.
async fn watch_engine(
    engine: &Engine,
    description: &watch::Sender<Option<NodeDescription>>,
    reporter: &SelfReporter,
    description_rx: &mut watch::Receiver<Option<NodeDescription>>,
    known_drivers: &mut BTreeSet<String>,
) -> Result<(), EngineError> {
    // Delay the first request, because the Engine is busy right after it starts.
    tokio::time::sleep(POLL_INTERVAL).await;
    // An Engine that has just started has not loaded any volume driver yet.
    known_drivers.clear();
    let mut changes = std::pin::pin!(engine.daemon_events()?);
    let mut due = Instant::now() + REFRESH_INTERVAL;
    loop {
        let drivers = blocking(system::plugin_files).await;
        let is_new = drivers != *known_drivers;
        if is_new {
            engine.discover_volume_drivers().await?;
            *known_drivers = drivers;
        }
        if is_new || due <= Instant::now() {
            let info = engine.info().await?;
            reporter.update(|self_report| self_report.engine_findings = check(&info, false));
            publish(description, Some(info.description));
            description_rx.mark_unchanged();
            due = Instant::now() + REFRESH_INTERVAL;
        }
        tokio::select! {
            change = changes.next() => match change {
                Some(change) => {
                    change?;
                    due = Instant::now();
                }
                None => return Ok(()),
            },
            Ok(()) = description_rx.changed() => return Ok(()),
            () = timer_grid::sleep(POLL_INTERVAL) => {}
        }
    }
}
