//! Finds the databases of a container on this host. Reads the scripts and configuration files that
//! `core/databases.rs` asks for, and maps each data directory through the container's mounts.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::models::{ContainerInspectResponse, MountPoint};
use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use futures_util::TryStreamExt;
use futures_util::future::join_all;
use skep_common::blocking::{blocking, in_place};
use skep_host::error_format::chain;
use skep_model::database::{Database, Storage};

use super::container_state::{is_task, mount_source};
use super::containers::container_name;
use super::{Engine, EngineError, INSPECT_TIMEOUT, if_exists, nested_volumes, process_files, with_timeout};
use crate::core::container::PlainContainer;
use crate::core::databases::{DataDirectory, Files, Unread, normalize, recognize};
use crate::core::shell_script::{Command, Variables};
use crate::core::slot_paths::SLOTS_DIR;

/// Only the start of a larger file is read. Redis's sample configuration has about 110 kB.
const MAX_FILE_BYTES: usize = 256 << 10;
const MAX_SYMLINKS: usize = 4;
/// A path on a network file system may never resolve.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Engine {
    /// Lists the running containers that have a database, and belong to no task. A container that cannot be
    /// inspected is left out, so that it delays no task for long.
    ///
    /// # Errors
    /// Fails if the containers cannot be listed.
    pub async fn plain_databases(&self) -> Result<Vec<PlainContainer>, EngineError> {
        let mut rows = self.list(false, None).await?;
        // Only tasks are inspected after their removal, so this forgets the plain containers that have ended.
        let running = BTreeSet::from_iter(rows.iter().filter_map(|row| row.id.clone()));
        self.databases.lock().retain(|id, _| running.contains(id));
        rows.retain(|row| !is_task(row) && row.mounts.iter().flatten().any(may_hold_data));
        let inspections = rows.into_iter().map(async |row| {
            let name = container_name(&row)?;
            let databases = async {
                let container = self.inspect(row.id.as_deref().unwrap_or(&name)).await?;
                // The list still has a container for a moment after the event of its exit.
                match container.state.as_ref().and_then(|state| state.running) {
                    Some(false) => Ok(Vec::new()),
                    _ => self.databases(&container).await,
                }
            };
            let databases = if_exists(databases.await).unwrap_or_else(|error| {
                tracing::warn!(container = name, error = %chain(&error), "cannot look for a database server");
                None
            })?;
            (!databases.is_empty()).then(|| PlainContainer {
                name,
                labels: row.labels.into_iter().flatten().collect(),
                databases,
            })
        });
        Ok(join_all(inspections).await.into_iter().flatten().collect())
    }

    /// Returns the databases on the container's writable mounts. The result is cached.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn databases(
        &self,
        container: &ContainerInspectResponse,
    ) -> Result<Vec<Database>, EngineError> {
        let has_data = container.mounts.iter().flatten().any(may_hold_data);
        let (Some(id), Some(config), true) = (&container.id, &container.config, has_data) else {
            return Ok(Vec::new());
        };
        if let Some(known) = self.databases.lock().get(id) {
            return Ok(known.clone());
        }
        let environment = config.env.iter().flatten().filter_map(|one| one.split_once('='));
        let hostname = config.hostname.as_deref().map(|name| ("HOSTNAME", name));
        let variables = hostname.into_iter().chain(environment);
        let command = Command {
            words: Vec::from_iter(config.entrypoint.iter().chain(&config.cmd).flatten().cloned()),
            variables: Variables::from_iter(variables),
            ..Command::default()
        };
        let nested = nested_volumes::of_container(container);
        // The Engine reads no file while a mount's source is missing, as before the first start of a slot.
        let is_readable = in_place(|| {
            nested
                .iter()
                .all(|one| one.anonymous.is_some() || one.dir().exists())
        });
        let pid = container.state.as_ref().and_then(|state| state.pid);
        let pid = pid.filter(|pid| *pid > 0 && nested.iter().any(|one| one.anonymous.is_some()));
        let mut files = Files::new();
        let directories = loop {
            match recognize(
                &command,
                config.working_dir.as_deref().unwrap_or_default(),
                &files,
            ) {
                Ok(directories) => break directories,
                Err(Unread(path)) => {
                    let text = match pid {
                        Some(pid) => read_from_process(pid, path.clone()).await,
                        None => self.read_file(id, path.clone()).await?,
                    };
                    files.insert(path, text);
                }
            }
        };
        let mut databases = Vec::new();
        for directory in directories {
            databases.extend(self.locate(container, directory).await?);
        }
        if is_readable {
            self.databases.lock().insert(id.clone(), databases.clone());
        }
        Ok(databases)
    }

    /// Returns `None` if the directory is on no writable volume or bind mount.
    async fn locate(
        &self,
        container: &ContainerInspectResponse,
        data: DataDirectory,
    ) -> Result<Option<Database>, EngineError> {
        let mounts = container.mounts.iter().flatten();
        let holders = mounts
            .filter_map(|mount| Some((mount, data.path.strip_prefix(mount.destination.as_ref()?).ok()?)));
        let mut holders = Vec::from_iter(holders);
        holders.sort_by_key(|(_, inside)| inside.as_os_str().len());
        let Some(&(mount, inside)) = holders.first().filter(|(mount, _)| may_hold_data(mount)) else {
            return Ok(None);
        };
        let mut requested = container
            .host_config
            .iter()
            .flat_map(|host| host.mounts.iter().flatten());
        let is_target =
            |target: &String| Some(Path::new(target)) == mount.destination.as_deref().map(Path::new);
        let requested = requested.find(|one| one.target.as_ref().is_some_and(is_target));
        let subpath = requested.and_then(|one| one.volume_options.as_ref()?.subpath.as_deref());
        let (storage, device) = self.storage(mount).await?;
        // The source of a nested volume is the slot's directory, even if the volume is not kept.
        let is_from_image = requested.is_none()
            && storage == Storage::LocalVolume
            && !mount
                .source
                .as_ref()
                .is_some_and(|source| source.contains(SLOTS_DIR));
        let outer = holders
            .get(1)
            .filter(|(outer, _)| is_from_image && may_hold_data(outer));
        let root = resolve(device.or(mount.source.clone()).unwrap_or_default().into()).await;
        let directory = normalize(&root.join(subpath.unwrap_or_default()).join(inside));
        Ok(Some(Database {
            server: data.server,
            directory: directory.to_string_lossy().into_owned(),
            source: mount_source(mount).unwrap_or_default().to_string(),
            storage,
            missed_mount: outer.and_then(|(outer, _)| outer.destination.clone()),
            files: data.files,
        }))
    }

    /// Returns the kind of a mount, and where a volume has its data if that is not in Docker's data root. Several
    /// volumes can name one device.
    async fn storage(&self, mount: &MountPoint) -> Result<(Storage, Option<String>), EngineError> {
        let Some(name) = mount.name.as_deref().filter(|_| is_volume(mount)) else {
            return Ok((Storage::HostDirectory, None));
        };
        // A plugin's volume has a path only while it is mounted.
        if mount.driver.as_deref() != Some("local") {
            return Ok((Storage::Other, Some(name.to_string())));
        }
        let volume = self.volume_in_any_driver(name).await?;
        let options = volume.map(|volume| volume.options).unwrap_or_default();
        // All volumes in memory have the device `tmpfs`.
        let Some(device) = options.get("device").filter(|device| device.contains('/')) else {
            return Ok((Storage::LocalVolume, None));
        };
        let flags = || options.get("o").into_iter().flat_map(|flags| flags.split(','));
        let storage = match flags().any(|flag| matches!(flag, "bind" | "rbind")) {
            true => Storage::HostDirectory,
            false => Storage::Other,
        };
        let address = flags().find_map(|flag| flag.strip_prefix("addr="));
        Ok((storage, Some(format!("{}{device}", address.unwrap_or_default()))))
    }

    /// Reads a file of a container that need not run. Returns `None` if the path is no regular file.
    async fn read_file(&self, id: &str, mut path: PathBuf) -> Result<Option<String>, EngineError> {
        for _ in 0..=MAX_SYMLINKS {
            let archive = match self.download(id, &path).await {
                // The Engine has several errors for a path that does not exist.
                Err(EngineError::Refused { message, .. }) => {
                    tracing::debug!(path = %path.display(), message, "cannot read a file of a container");
                    return Ok(None);
                }
                archive => archive?,
            };
            let mut archive = tar::Archive::new(archive.as_slice());
            let Some(Ok(mut entry)) = archive.entries().into_iter().flatten().next() else {
                return Ok(None);
            };
            if let Ok(Some(target)) = entry.link_name() {
                path = normalize(&path.with_file_name("").join(target));
                continue;
            }
            let mut bytes = Vec::new();
            let is_text = entry.header().entry_type().is_file() && entry.read_to_end(&mut bytes).is_ok();
            return Ok((is_text && !bytes.contains(&0)).then(|| String::from_utf8_lossy(&bytes).into_owned()));
        }
        Ok(None)
    }

    /// Returns the start of a tar archive of the path.
    async fn download(&self, id: &str, path: &Path) -> Result<Vec<u8>, EngineError> {
        const OPERATION: &str = "read a file of";
        let docker = self.client(OPERATION, id)?;
        let options = DownloadFromContainerOptionsBuilder::default().path(&path.to_string_lossy());
        let download = async {
            let mut chunks = docker.download_from_container(id, Some(options.build()));
            let mut archive = Vec::new();
            while archive.len() < MAX_FILE_BYTES
                && let Some(chunk) = chunks.try_next().await?
            {
                archive.extend_from_slice(&chunk);
            }
            Ok(archive)
        };
        with_timeout(OPERATION, id, INSPECT_TIMEOUT, download).await
    }
}

/// Like [`Engine::read_file`], for a container whose nested volume may have been adopted.
async fn read_from_process(pid: i64, path: PathBuf) -> Option<String> {
    let bytes = blocking(move || {
        process_files::read(pid, &path, MAX_FILE_BYTES).inspect_err(
            |error| tracing::debug!(path = %path.display(), error = %chain(error), "cannot read a file of a container"),
        )
    });
    let bytes = bytes.await.ok().filter(|bytes| !bytes.contains(&0))?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Follows symbolic links. Keeps the part of the path that does not exist, which may be created at the start.
async fn resolve(path: PathBuf) -> PathBuf {
    if !path.is_absolute() {
        return path;
    }
    let whole = path.clone();
    let resolved = blocking(move || {
        let resolve = |known: &Path| Some(known.canonicalize().ok()?.join(whole.strip_prefix(known).ok()?));
        whole.ancestors().find_map(resolve)
    });
    match tokio::time::timeout(RESOLVE_TIMEOUT, resolved).await {
        Ok(Some(resolved)) => resolved,
        _ => path,
    }
}

fn is_volume(mount: &MountPoint) -> bool {
    mount.name.as_ref().is_some_and(|name| !name.is_empty())
}

/// Most containers have no writable mounts but `/etc/hosts` and `/etc/resolv.conf`, and need no closer look.
fn may_hold_data(mount: &MountPoint) -> bool {
    let is_etc_file = matches!(
        mount.destination.as_deref(),
        Some("/etc/hosts" | "/etc/resolv.conf")
    );
    mount.rw != Some(false) && mount_source(mount).is_some() && !is_etc_file
}

#[cfg(test)]
mod tests;
