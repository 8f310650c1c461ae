//! Queries the Docker Engine's settings, and the services of its built-in Swarm mode. Reads the Engine's
//! platform, CPUs, memory, labels, plugins and generic resources for the node's report.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;

use anyhow::anyhow;
use bollard::models::{GenericResourcesInner, LocalNodeState, PluginsInfo};
use bollard::query_parameters::{ListServicesOptions, ListVolumesOptionsBuilder};
use skep_host::core::dockerd::StartSettings;
use skep_host::error_format::chain;
use skep_host::io::dockerd;
use skep_model::{GenericResource, NodeDescription, Platform};

use super::{DRIVER, Defaults, Engine, EngineError, PLUGIN_TIMEOUT, with_timeout};
use crate::core::engine_version;
use crate::core::userns_remap::UsernsRemap;

/// The parts of `/info` that the agent uses.
#[derive(Clone, Debug, PartialEq)]
pub struct EngineInfo {
    pub swarm_active: bool,
    /// Containers keep running while the Engine restarts.
    pub live_restore: bool,
    pub storage_driver: String,
    /// The directory in which the Engine stores images and containers.
    pub data_root: PathBuf,
    /// The kernel can limit the memory of containers.
    pub limits_memory: bool,
    /// The Engine writes its firewall rules with nftables instead of iptables.
    pub uses_nftables: bool,
    pub description: NodeDescription,
}

impl Engine {
    /// The directories whose disks hold images, as of the last [`Engine::info`]. Reads containerd's settings.
    pub fn image_directories(&self) -> Vec<PathBuf> {
        let uses_containerd = self.defaults.lock().uses_host_containerd;
        let containerd = uses_containerd.then(skep_host::io::containerd::root);
        self.data_root().into_iter().chain(containerd).collect()
    }

    /// Reads the Engine's log settings. Returns `None` if they are unknown, as when a new driver in `daemon.json`
    /// is not yet in force.
    pub fn log_defaults(&self) -> Option<StartSettings> {
        let settings = dockerd::Process::find()?.start_settings();
        let settings =
            settings.inspect_err(|error| tracing::warn!(error = %chain(error), "logs do not rotate"));
        settings
            .ok()?
            .filter(|settings| settings.log_driver == self.defaults.lock().log_driver)
    }

    pub async fn info(&self) -> Result<EngineInfo, EngineError> {
        let docker = self.client("query", "the Docker Engine")?;
        let info = self.read("query", "the Docker Engine", docker.info()).await?;
        let state = info.swarm.as_ref().and_then(|s| s.local_node_state);
        let inactive = matches!(
            state,
            None | Some(LocalNodeState::EMPTY | LocalNodeState::INACTIVE)
        );
        let data_root = PathBuf::from(info.docker_root_dir.unwrap_or_default());
        self.data_root.send_replace(Some(data_root.clone()));
        let security = info.security_options.unwrap_or_default();
        self.remap
            .send_replace(UsernsRemap::from_engine_info(&security, &data_root));
        let mut status = info.driver_status.iter().flatten().flatten();
        let address = info.containerd.and_then(|containerd| containerd.address);
        *self.defaults.lock() = Defaults {
            log_driver: info.logging_driver.unwrap_or_default(),
            // A containerd that dockerd has started has its socket below dockerd's own directory.
            uses_host_containerd: status.any(|text| text.starts_with("io.containerd.snapshotter"))
                && address.is_none_or(|address| address.ends_with("/run/containerd/containerd.sock")),
        };
        let labels = info.labels.unwrap_or_default();
        let plugins = plugins(info.plugins.unwrap_or_default());
        let description = NodeDescription {
            hostname: info.name.unwrap_or_default(),
            platform: Some(Platform {
                architecture: info.architecture.unwrap_or_default(),
                os: info.os_type.unwrap_or_default(),
            }),
            nano_cpus: info.ncpu.unwrap_or(0) * 1_000_000_000,
            memory: info.mem_total.unwrap_or(0),
            engine_version: info.server_version.unwrap_or_default(),
            engine_labels: labels
                .iter()
                .filter_map(|label| label.split_once('='))
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .collect(),
            plugins,
            generic: info
                .generic_resources
                .unwrap_or_default()
                .into_iter()
                .filter_map(generic_resource)
                .collect(),
            ..NodeDescription::default()
        };
        let firewall = info.firewall_backend.and_then(|backend| backend.driver);
        Ok(EngineInfo {
            swarm_active: !inactive,
            live_restore: info.live_restore_enabled.unwrap_or(false),
            storage_driver: info.driver.unwrap_or_default(),
            data_root,
            limits_memory: info.memory_limit.unwrap_or(true),
            uses_nftables: firewall.is_some_and(|driver| driver.starts_with("nftables")),
            description,
        })
    }

    /// Returns [`Engine::data_root`], and queries the Engine only if that is unknown. Each query makes the Engine
    /// start two processes, and the agent repeats it anyway when the Engine restarts.
    pub async fn known_data_root(&self) -> Result<PathBuf, EngineError> {
        match self.data_root() {
            Some(data_root) => Ok(data_root),
            None => Ok(self.info().await?.data_root),
        }
    }

    /// Checks that Skep works with the Engine's release.
    ///
    /// # Errors
    /// It does not, or the Engine does not respond.
    pub async fn ensure_supported(&self) -> anyhow::Result<()> {
        let checked = engine_version::check(&self.info().await?.description.engine_version);
        checked.map_err(|unsupported| anyhow!("{unsupported}. First {}", engine_version::REMEDY))
    }

    /// Makes the Engine discover the volume plugins that registered through a file. The Engine loads a plugin
    /// only on first use. This function lists the volumes, because the Engine then calls every plugin.
    ///
    /// The Engine also loads the plugin files of network drivers, including Skep's. If a plugin file is
    /// stale, it delays this call instead of later ones.
    pub async fn discover_volume_drivers(&self) -> Result<(), EngineError> {
        let docker = self.client("find drivers of", "the Docker Engine")?;
        let none = HashMap::from([("name", vec!["no volume has this name"])]);
        let options = ListVolumesOptionsBuilder::default().filters(&none).build();
        let call = docker.list_volumes(Some(options));
        with_timeout("find drivers of", "the Docker Engine", PLUGIN_TIMEOUT, call).await?;
        Ok(())
    }

    /// Returns the name and id of each service in the Engine's built-in Swarm mode. Works only on a Swarm
    /// manager.
    pub async fn swarm_services(&self) -> Result<Vec<(String, String)>, EngineError> {
        let docker = self.client("list", "services")?;
        let call = docker.list_services(None::<ListServicesOptions>);
        let services = self.read("list", "services", call).await?.into_iter();
        Ok(services
            .filter_map(|service| Some((service.spec?.name?, service.id?)))
            .collect())
    }
}

/// Lists the plugins as `Type/Name` in Swarm's order (moby daemon/cluster/executor/container/executor.go
/// `Describe`). Skep's network driver always appears as `Network/overlay`. The Engine itself calls that
/// driver `skep`, and lists it only after a network has used it.
fn plugins(info: PluginsInfo) -> Vec<String> {
    let kinds = [
        ("Authorization", info.authorization),
        ("Log", info.log),
        ("Network", info.network),
        ("Volume", info.volume),
    ];
    let reported = kinds.into_iter().flat_map(|(kind, names)| {
        let names = names.unwrap_or_default().into_iter();
        names.map(move |name| format!("{kind}/{name}"))
    });
    let skep_driver = format!("Network/{DRIVER}");
    let reported = reported.filter(|name| *name != skep_driver);
    let all: BTreeSet<String> = reported.chain(["Network/overlay".to_string()]).collect();
    all.into_iter().collect()
}

/// Converts a generic resource that the Engine reports. Returns `None` if the resource is neither discrete
/// nor named.
fn generic_resource(reported: GenericResourcesInner) -> Option<GenericResource> {
    match (reported.discrete_resource_spec, reported.named_resource_spec) {
        (Some(discrete), _) => Some(GenericResource {
            kind: discrete.kind?,
            name: None,
            amount: discrete.value?,
        }),
        (None, Some(named)) => Some(GenericResource {
            kind: named.kind?,
            name: Some(named.value?),
            amount: 0,
        }),
        (None, None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skep_driver_is_reported_as_overlay() {
        let info = PluginsInfo {
            network: Some(["bridge", DRIVER].map(String::from).to_vec()),
            ..PluginsInfo::default()
        };
        assert_eq!(plugins(info), ["Network/bridge", "Network/overlay"]);
    }
}
