//! Keeps `docker network connect` working for a container with `host-gateway` after a restart with `live-restore`.
//!
//! The Engine restores such a container without the paths of its `hosts` and `resolv.conf` (moby issue 53089). It then
//! uses a default directory that does not exist. A link in its place leads to the real files.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Context;
use serde_json::Value;
use skep_common::{default_if_not_found, disk};

/// The parent of the default directories. It does not depend on the data root (moby libnetwork/sandbox_dns_unix.go).
pub const DEFAULT_PARENT: &str = "/var/lib/docker/network/files";

/// Links the default directory of each running container that needs it, and removes the links of removed containers.
pub fn link(data_root: &Path, parent: &Path) -> anyhow::Result<()> {
    let list =
        |dir: &Path| default_if_not_found(disk::list(dir)).with_context(|| format!("list {}", dir.display()));
    for stale in list(parent)?
        .iter()
        .filter(|path| path.is_symlink() && !path.exists())
    {
        fs::remove_file(stale).with_context(|| format!("remove {}", stale.display()))?;
    }
    for container in list(&data_root.join("containers"))? {
        let link = affected_sandbox(&container).map(|sandbox| parent.join(sandbox));
        if let Some(link) = link.filter(|link| !link.exists()) {
            let linked = fs::create_dir_all(parent).and_then(|()| symlink(&container, &link));
            linked.with_context(|| format!("create {}", link.display()))?;
        }
    }
    Ok(())
}

/// Returns the id of the container's network sandbox. The Engine does not restore a container with unreadable files.
fn affected_sandbox(container: &Path) -> Option<String> {
    let read = |name: &str| serde_json::from_slice::<Value>(&fs::read(container.join(name)).ok()?).ok();
    let host = read("hostconfig.json")?;
    let mut entries = host["ExtraHosts"].as_array()?.iter().filter_map(Value::as_str);
    entries.find(|entry| entry.ends_with(":host-gateway"))?;
    let config = read("config.v2.json").filter(|config| config["State"]["Running"] == true)?;
    Some(config["NetworkSettings"]["SandboxID"].as_str()?.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_running_containers_with_host_gateway_have_a_link() {
        let root = tempfile::tempdir().unwrap();
        let parent = root.path().join("files");
        for (name, is_running, hosts) in [
            ("affected", true, json!(["db:10.0.0.1", "host:host-gateway"])),
            ("stopped", false, json!(["host:host-gateway"])),
            ("other", true, json!(["db:10.0.0.1"])),
            ("plain", true, json!(null)),
        ] {
            let dir = root.path().join("containers").join(name);
            fs::create_dir_all(&dir).unwrap();
            let config = json!({"State": {"Running": is_running}, "NetworkSettings": {"SandboxID": name}});
            fs::write(dir.join("config.v2.json"), config.to_string()).unwrap();
            fs::write(
                dir.join("hostconfig.json"),
                json!({"ExtraHosts": hosts}).to_string(),
            )
            .unwrap();
        }
        for _ in 0..2 {
            link(root.path(), &parent).unwrap();
            assert_eq!(disk::list(&parent).unwrap(), [parent.join("affected")]);
        }
        assert!(parent.join("affected/hostconfig.json").exists());
        fs::remove_dir_all(root.path().join("containers/affected")).unwrap();
        link(root.path(), &parent).unwrap();
        assert!(disk::list(&parent).unwrap().is_empty());
    }
}
