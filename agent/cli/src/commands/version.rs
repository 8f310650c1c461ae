//! `skep version`: prints the versions of this program, of the agent and of the agent's Docker Engine.

use skep_client::endpoint::Endpoint;
use skep_host::say;
use skep_model::api::status::Status;

/// # Errors
/// The agent cannot be reached. This program's version is printed anyway, as `docker version` does.
pub async fn run() -> anyhow::Result<()> {
    say!("client  {}", env!("CARGO_PKG_VERSION"));
    let status: Status = skep_client::get("/skep/status").await?;
    say!("agent   {} at {}", status.version, Endpoint::current()?);
    if let Some(version) = status.engine.version {
        say!("Docker  {version}");
    }
    Ok(())
}
