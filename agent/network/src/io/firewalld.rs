//! Makes firewalld trust Skep's interfaces, as dockerd does for its bridges. Otherwise firewalld rejects containers' packets to the
//! outside and to their node. The errors "firewalld did not" and "firewalld refused to" come from here. `network/lookout.rs` decides
//! how often the setting is checked.
//!
//! The settings are not permanent: a reload of firewalld or a reboot undoes them.

use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::process::Command;
use tokio::time::timeout;

use crate::core::links::NAME_PREFIX;
use crate::io::tool::ToolError;

/// The timeout is long because firewalld does not respond while it reloads its rules.
const DEADLINE: Duration = Duration::from_secs(20);
/// Both paths exist on every host where firewalld runs.
const NEEDS: [&str; 2] = ["/etc/firewalld", "/run/dbus/system_bus_socket"];
const SERVICE: &str = "org.fedoraproject.FirewallD1";
/// The firewalld zone that accepts and forwards all packets. This zone always exists.
const ZONE: &str = "trusted";

/// Puts Skep's interfaces into a zone that lets their packets pass, unless the user has chosen another zone for them.
///
/// # Errors
/// When firewalld refuses.
pub async fn ensure() -> Result<(), ToolError> {
    if !runs().await? {
        return Ok(());
    }
    match trust().await {
        // The error is ignored if firewalld has stopped in the meantime.
        Err(_) if !runs().await? => Ok(()),
        result => result,
    }
}

async fn trust() -> Result<(), ToolError> {
    if zone().await?.is_empty() {
        change("trust Skep's interfaces", "addInterface").await?;
    }
    Ok(())
}

/// Takes Skep's interfaces out of the trusted zone.
///
/// # Errors
/// When firewalld refuses.
pub async fn remove() -> Result<(), ToolError> {
    if runs().await? && zone().await? == ZONE {
        change("forget Skep's interfaces", "removeInterface").await?;
    }
    Ok(())
}

async fn runs() -> Result<bool, ToolError> {
    if !NEEDS.iter().all(|path| Path::new(path).exists()) {
        return Ok(false);
    }
    let bus = [
        "org.freedesktop.DBus",
        "/org/freedesktop/DBus",
        "org.freedesktop.DBus",
    ];
    ask("say whether it runs", bus, &["NameHasOwner", "s", SERVICE]).await
}

/// Returns the firewalld zone of Skep's interfaces; empty if they are in no zone.
async fn zone() -> Result<String, ToolError> {
    let question = ["getZoneOfInterface", "s", &interfaces()];
    ask("name a zone", ZONES, &question).await
}

async fn change(operation: &'static str, method: &str) -> Result<(), ToolError> {
    let _zone: String = ask(operation, ZONES, &[method, "ss", ZONE, &interfaces()]).await?;
    Ok(())
}

/// The pattern that matches all our interfaces.
fn interfaces() -> String {
    format!("{NAME_PREFIX}+")
}

/// The D-Bus service, object and interface for zones.
const ZONES: [&str; 3] = [
    SERVICE,
    "/org/fedoraproject/FirewallD1",
    "org.fedoraproject.FirewallD1.zone",
];

/// What `busctl --json=short` prints.
#[derive(Deserialize)]
struct Answer<T> {
    data: [T; 1],
}

async fn ask<T: DeserializeOwned>(
    operation: &'static str,
    object: [&str; 3],
    question: &[&str],
) -> Result<T, ToolError> {
    let mut busctl = Command::new("busctl");
    busctl.args(["--json=short", "--auto-start=no", "call"]);
    // The variable is removed, because systemd would otherwise treat busctl's error reports as messages from the agent.
    busctl.env_remove("NOTIFY_SOCKET");
    let output = busctl.args(object).args(question).kill_on_drop(true).output();
    let output = timeout(DEADLINE, output)
        .await
        .map_err(|_| ToolError::TimedOut("firewalld", operation, DEADLINE))?
        .map_err(|source| ToolError::Run("busctl", operation, source))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr).trim().to_string();
        return Err(ToolError::Refused("firewalld", operation, message));
    }
    let read = serde_json::from_slice(&output.stdout);
    let Answer { data: [answer] } = read.map_err(|error| ToolError::Read("busctl", error))?;
    Ok(answer)
}
