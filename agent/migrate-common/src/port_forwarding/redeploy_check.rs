//! Reports a migrated service as soon as somebody deploys it in Docker Swarm again. The agent runs this check
//! even next to an Engine in Swarm mode, because no `skep migrate` runs between two steps of a migration.

use std::path::Path;
use std::time::Duration;

use skep_docker::engine::Engine;
use skep_host::io::systemd;
use skep_network::port_forwarding::io::file::PortForwardingFile;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Calls `show` whenever the warning changes. `None` means that the conflict is resolved. Never returns.
pub async fn watch(state_dir: &Path, engine: &Engine, show: impl Fn(Option<&str>)) {
    let mut last = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match conflict_warning(state_dir, engine).await {
            Ok(current) if current == last => {}
            Ok(current) => {
                show(current.as_deref());
                last = current;
            }
            // Errors are expected: workers cannot list services, and Docker restarts during a migration.
            Err(error) => tracing::debug!(error = format!("{error:#}"), "list the services of Docker Swarm"),
        }
    }
}

/// Returns a warning for the user if a service exists in both Docker Swarm and Skep.
///
/// # Errors
/// Fails if the migration's table is corrupt, or if this host is not a working manager of Docker Swarm.
pub async fn conflict_warning(state_dir: &Path, engine: &Engine) -> anyhow::Result<Option<String>> {
    let Some(host) = PortForwardingFile::new(state_dir).load()? else {
        return Ok(None);
    };
    // Skip the check while Docker is stopped. A request to its socket would start it again through socket
    // activation, although the migration has stopped it.
    if systemd::property("docker.service", "ActiveState").await? != "active" {
        return Ok(None);
    }
    let in_docker = engine.swarm_services().await?;
    let has_other_id =
        |(name, id): &(String, String)| host.table.in_skep.get(name).is_some_and(|skep_id| skep_id != id);
    let names: Vec<String> = in_docker
        .into_iter()
        .filter(has_other_id)
        .map(|(name, _)| name)
        .collect();
    Ok((!names.is_empty()).then(|| on_both_sides(&names.join(", "))))
}

/// Tells the user that these services exist in both swarms.
pub fn on_both_sides(names: &str) -> String {
    format!(
        "the service {names} is in both Docker Swarm and Skep, because it was deployed on the wrong side. Remove the copy that was \
         deployed last"
    )
}
