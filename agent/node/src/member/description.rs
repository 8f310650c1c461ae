//! Tells the managers when the labels or plugins of this node's Docker Engine change. Sets how often the node polls the Engine and
//! looks for new volume drivers. `io/docker.rs` defines what is reported.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use skep_common::blocking::blocking;
use skep_common::publish::publish;
use skep_docker::engine::{Engine, EngineError};
use skep_host::causes::chain;
use skep_host::io::system;
use skep_model::NodeDescription;
use tokio::sync::watch;
use tokio::time::Instant;

/// The Engine is asked again this often, whatever its events said: for each answer it starts two processes.
const PERIOD: Duration = Duration::from_secs(60);
/// Drivers that announce themselves by a file come without an event.
const LOOK: Duration = Duration::from_secs(2);

/// Runs until it is dropped. The first description comes from whoever finds the Engine.
pub async fn run(engine: Engine, description: watch::Sender<Option<NodeDescription>>) {
    let mut found = description.subscribe();
    let mut known = BTreeSet::new();
    loop {
        // A sender lives as long as this task.
        let is_up = found.wait_for(Option::is_some).await.is_ok();
        found.mark_unchanged();
        if !is_up {
            return;
        }
        if let Err(error) = follow(&engine, &description, &mut found, &mut known).await {
            tracing::debug!(error = %chain(&error), "describe this node");
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// Until the Engine is lost or found again.
async fn follow(
    engine: &Engine,
    description: &watch::Sender<Option<NodeDescription>>,
    found: &mut watch::Receiver<Option<NodeDescription>>,
    known: &mut BTreeSet<String>,
) -> Result<(), EngineError> {
    // It has other things to do at first.
    tokio::time::sleep(LOOK).await;
    // An Engine that has just started knows no driver.
    known.clear();
    let mut changes = std::pin::pin!(engine.changes()?);
    let mut due = Instant::now() + PERIOD;
    loop {
        let drivers = blocking(system::plugin_files).await;
        let is_new = drivers != *known;
        if is_new {
            engine.find_volume_drivers().await?;
            *known = drivers;
        }
        if is_new || due <= Instant::now() {
            publish(description, Some(engine.info().await?.description));
            found.mark_unchanged();
            due = Instant::now() + PERIOD;
        }
        tokio::select! {
            change = changes.next() => match change {
                Some(change) => {
                    change?;
                    due = Instant::now();
                }
                None => return Ok(()),
            },
            Ok(()) = found.changed() => return Ok(()),
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}
