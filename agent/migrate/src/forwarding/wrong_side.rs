//! Names a service that has moved to Skep as soon as somebody deploys it in Docker Swarm again. This runs in the agent's small mode,
//! because no `skep migrate` is at work between two steps of a move.

use std::path::Path;
use std::time::Duration;

use skep_docker::engine::Engine;
use skep_host::io::systemd;
use skep_network::io::forwarding_file::PassingFile;

use crate::core::import::ImportError;

const LOOK: Duration = Duration::from_secs(2);

/// Calls `show` whenever the complaint changes. `None` means that all is well again. Never returns.
pub async fn watch(state_dir: &Path, engine: &Engine, show: impl Fn(Option<&str>)) {
    let mut shown = None;
    loop {
        tokio::time::sleep(LOOK).await;
        match complaint(state_dir, engine).await {
            Ok(now) if now == shown => {}
            Ok(now) => {
                show(now.as_deref());
                shown = now;
            }
            // Workers cannot list services, and Docker restarts during a move.
            Err(error) => tracing::debug!(error = format!("{error:#}"), "list the services of Docker Swarm"),
        }
    }
}

/// Returns the text for the user if a service is on both sides.
///
/// # Errors
/// When the table of the move is damaged, or this host is no working manager of Docker Swarm.
pub async fn complaint(state_dir: &Path, engine: &Engine) -> anyhow::Result<Option<String>> {
    let Some(host) = PassingFile::new(state_dir).load()? else {
        return Ok(None);
    };
    // A request to the Engine's socket would start an Engine that the move has stopped.
    if systemd::property("docker.service", "ActiveState").await? != "active" {
        return Ok(None);
    }
    let in_docker = engine.swarm_services().await?;
    let has_other_id =
        |(name, id): &(String, String)| host.table.in_skep.get(name).is_some_and(|own| own != id);
    let names: Vec<String> = in_docker
        .into_iter()
        .filter(has_other_id)
        .map(|(name, _)| name)
        .collect();
    Ok((!names.is_empty()).then(|| ImportError::OnBothSides(names.join(", ")).to_string()))
}
