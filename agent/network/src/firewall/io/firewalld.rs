//! Makes firewalld trust Skep's interfaces, as dockerd does for its bridges. Otherwise firewalld rejects
//! containers' packets to the outside and to their node. The errors "firewalld timed out" and "firewalld
//! refused to" come from here. `watcher.rs` decides how often the setting is checked.
//!
//! The settings are not permanent: a reload of firewalld or a reboot undoes them.

use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::process::Command;
use tokio::time::timeout;

use crate::io::tool_error::ToolError;
use crate::links::core::interfaces::NAME_PREFIX;

/// The timeout for a call to firewalld. It is long because firewalld does not respond while it reloads its
/// rules.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Paths that exist on every host where firewalld runs.
const REQUIRED_PATHS: [&str; 2] = ["/etc/firewalld", "/run/dbus/system_bus_socket"];
const SERVICE: &str = "org.fedoraproject.FirewallD1";
/// The firewalld zone that accepts and forwards all packets. This zone always exists.
const ZONE: &str = "trusted";
/// The D-Bus service, object and interface for zones.
const ZONE_OBJECT: [&str; 3] = [
    SERVICE,
    "/org/fedoraproject/FirewallD1",
    "org.fedoraproject.FirewallD1.zone",
];

/// Puts Skep's interfaces into a zone that lets their packets pass, unless the user has chosen another zone
/// for them.
///
/// # Errors
/// When firewalld refuses.
pub async fn ensure() -> Result<(), ToolError> {
    if !is_running().await? {
        return Ok(());
    }
    match trust_interfaces().await {
        // The error is ignored if firewalld has stopped in the meantime.
        Err(_) if !is_running().await? => Ok(()),
        result => result,
    }
}

async fn trust_interfaces() -> Result<(), ToolError> {
    if current_zone().await?.is_empty() {
        change_zone("trust Skep's interfaces", "addInterface").await?;
    }
    Ok(())
}

/// Takes Skep's interfaces out of the trusted zone.
///
/// # Errors
/// When firewalld refuses.
pub async fn remove() -> Result<(), ToolError> {
    if is_running().await? && current_zone().await? == ZONE {
        change_zone("forget Skep's interfaces", "removeInterface").await?;
    }
    Ok(())
}

async fn is_running() -> Result<bool, ToolError> {
    if !REQUIRED_PATHS.iter().all(|path| Path::new(path).exists()) {
        return Ok(false);
    }
    let bus = [
        "org.freedesktop.DBus",
        "/org/freedesktop/DBus",
        "org.freedesktop.DBus",
    ];
    dbus_call("report whether it runs", bus, &["NameHasOwner", "s", SERVICE]).await
}

/// Returns the firewalld zone of Skep's interfaces; empty if they are in no zone.
async fn current_zone() -> Result<String, ToolError> {
    let args = ["getZoneOfInterface", "s", &interface_pattern()];
    dbus_call("name a zone", ZONE_OBJECT, &args).await
}

async fn change_zone(operation: &'static str, method: &str) -> Result<(), ToolError> {
    let args = [method, "ss", ZONE, &interface_pattern()];
    let _zone: String = dbus_call(operation, ZONE_OBJECT, &args).await?;
    Ok(())
}

/// The pattern that matches all of Skep's interfaces.
fn interface_pattern() -> String {
    format!("{NAME_PREFIX}+")
}

/// What `busctl --json=short` prints.
#[derive(Deserialize)]
struct BusctlReply<T> {
    data: [T; 1],
}

async fn dbus_call<T: DeserializeOwned>(
    operation: &'static str,
    object: [&str; 3],
    args: &[&str],
) -> Result<T, ToolError> {
    let mut busctl = Command::new("busctl");
    busctl.args(["--json=short", "--auto-start=no", "call"]);
    // Unset `NOTIFY_SOCKET`. Otherwise systemd would treat busctl's error reports as messages from the agent.
    busctl.env_remove("NOTIFY_SOCKET");
    let output = busctl.args(object).args(args).kill_on_drop(true).output();
    let output = timeout(CALL_TIMEOUT, output)
        .await
        .map_err(|_| ToolError::TimedOut("firewalld", operation, CALL_TIMEOUT))?
        .map_err(|source| ToolError::Run("busctl", operation, source))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr).trim().to_string();
        return Err(ToolError::Refused("firewalld", operation, message));
    }
    let read = serde_json::from_slice(&output.stdout);
    let BusctlReply { data: [value] } = read.map_err(|error| ToolError::Read("busctl", error))?;
    Ok(value)
}
