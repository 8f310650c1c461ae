//! `skep version`: prints the versions of this program, of the agent and of the agent's Docker Engine.

use skep_client::endpoint::Endpoint;
use skep_client::output::Format;
use skep_model::api::status::Status;

use super::json;

/// # Errors
/// The agent cannot be reached. This program's version is printed anyway, as `docker version` does.
pub async fn run(format: Format) -> anyhow::Result<()> {
    let status = skep_client::get::<Status>("/skep/status").await;
    let agent = status.as_ref().ok().map(|status| &status.version);
    let docker = status
        .as_ref()
        .ok()
        .and_then(|status| status.engine.version.as_ref());
    let client = skep_common::version::get();
    let mut lines = vec![format!("client  {client}")];
    if let Some(agent) = agent {
        lines.push(format!("agent   {agent} at {}", Endpoint::current()?));
    }
    lines.extend(docker.map(|docker| format!("Docker  {docker}")));
    let versions = json::Versions {
        client,
        agent: agent.cloned(),
        docker: docker.cloned(),
    };
    format.print(versions, || lines.join("\n"))?;
    status.map(drop)
}
