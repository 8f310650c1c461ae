//! `skep volume backup test`: fetches a backup next to the volumes, and runs a clone of the task's container
//! on that data. Decides what the container may access, and when the test has passed. The container has no
//! network, and can write only to copies of the data.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, HealthStatusEnum, HostConfig, Mount, MountType,
};
use skep_common::blocking::in_place;
use skep_docker::engine::backup_support::service_id;
use skep_docker::engine::create::CreateParams;
use skep_docker::engine::{EngineError, nested_volumes};
use skep_model::VolumeJobId;
use skep_model::image_name;
use skep_orchestrator::volume_data::bind_mounts::is_within;
use skep_storage::backups::{VolumeDir, Work};
use tokio::time::{Instant, sleep};

use super::job_context::Job;
use crate::error::VolumeError;
use crate::local::path_safety::has_symlink_component;

/// A container without a health check passes if it runs for this long.
const MIN_UPTIME: Duration = Duration::from_secs(10);
const START_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub fn container_name(job_id: &VolumeJobId) -> String {
    format!("skep-volume-test-{job_id}")
}

pub async fn run(job: &Job) -> Result<String, VolumeError> {
    let requested = job.assignment().job;
    let engine = &job.store.engine;
    let mut volumes = Vec::new();
    let name = container_name(&requested.id);
    engine.remove(&name).await?;
    for volume in requested.volumes {
        let found = job
            .store
            .find_readable(&volume)
            .await?
            .filter(|found| found.is_local);
        let found =
            found.ok_or_else(|| VolumeError::permanent(format!("there is no local volume {volume}")))?;
        volumes.push((volume, found.live));
    }
    let mut tasks = engine
        .writers(
            volumes
                .iter()
                .map(|(_, live)| live.clone())
                .collect::<Vec<PathBuf>>(),
        )
        .await?;
    tasks.retain(|container| service_id(container).is_some());
    tasks.sort_by(|a, b| service_id(a).cmp(&service_id(b)));
    tasks.dedup_by(|a, b| service_id(a) == service_id(b));
    if tasks.is_empty() {
        return Err(VolumeError::permanent(
            "no task runs on the volume, so there is no container to take as a model",
        ));
    }
    job.report_step("fetching the backup");
    let dirs = job.scratch.begin(&volumes).await?;
    job.work::<()>(Work::Fetch {
        id: requested.backup,
        dirs: dirs.clone(),
    })
    .await?;
    let mut results = Vec::new();
    for task in tasks {
        let image = task
            .config
            .as_ref()
            .and_then(|config| config.image.as_deref().map(image_name::without_digest))
            .unwrap_or_default()
            .to_string();
        job.report_step(&format!("starting {image} on the backup"));
        let body = in_place(|| test_container_body(task, &dirs))?;
        engine
            .create(CreateParams {
                name: name.clone(),
                body,
                connect: Vec::new(),
            })
            .await?;
        engine.start(&name).await?;
        let verdict = wait_for_outcome(|| engine.inspect(&name)).await?;
        let log = engine
            .log_tail(&name)
            .await
            .unwrap_or_else(|error| error.to_string());
        engine.remove(&name).await?;
        match verdict {
            Ok(text) => results.push(format!("{image} {text}")),
            Err(text) => {
                return Err(VolumeError::permanent(format!(
                    "{image} {text}. Its last lines:\n{log}"
                )));
            }
        }
    }
    Ok(format!("passed: {}", results.join("; ")))
}

/// Waits for the test's outcome, and describes what the container did. The inner error means that the test
/// failed.
async fn wait_for_outcome<F>(inspect: impl Fn() -> F) -> Result<Result<String, String>, VolumeError>
where
    F: Future<Output = Result<ContainerInspectResponse, EngineError>>,
{
    let began = Instant::now();
    loop {
        let state = inspect().await?.state.unwrap_or_default();
        match state.health.and_then(|health| health.status) {
            _ if state.running != Some(true) => {
                return Ok(Err(format!(
                    "ended with the exit code {} on the backup",
                    state.exit_code.unwrap_or(0)
                )));
            }
            Some(HealthStatusEnum::HEALTHY) => return Ok(Ok("became healthy on the backup".to_string())),
            Some(HealthStatusEnum::STARTING) if began.elapsed() < START_TIMEOUT => {}
            Some(HealthStatusEnum::STARTING | HealthStatusEnum::UNHEALTHY) => {
                return Ok(Err("did not become healthy on the backup".to_string()));
            }
            _ if began.elapsed() >= MIN_UPTIME => {
                return Ok(Ok(format!(
                    "ran for {} s on the backup (it has no health check)",
                    MIN_UPTIME.as_secs()
                )));
            }
            _ => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Builds the test container's config. It copies the config of the task's container, without the labels,
/// networks, ports, devices and added capabilities.
fn test_container_body(
    task: ContainerInspectResponse,
    dirs: &[VolumeDir],
) -> Result<ContainerCreateBody, VolumeError> {
    let nested = nested_volumes::of_container(&task);
    let kept = nested.iter().filter(|mount| mount.is_kept());
    let config = task.config.unwrap_or_default();
    let host = task.host_config.unwrap_or_default();
    let mounts = host
        .mounts
        .into_iter()
        .flatten()
        .chain(kept.map(|mount| mount.nested.subpath_mount(&mount.slot)))
        .filter_map(|mount| test_mount(mount, dirs).transpose());
    let host_config = HostConfig {
        mounts: Some(mounts.collect::<Result<_, _>>()?),
        network_mode: Some("none".to_string()),
        cap_drop: host.cap_drop,
        group_add: host.group_add,
        init: host.init,
        memory: host.memory,
        nano_cpus: host.nano_cpus,
        pids_limit: host.pids_limit,
        readonly_rootfs: host.readonly_rootfs,
        security_opt: host.security_opt,
        shm_size: host.shm_size,
        ulimits: host.ulimits,
        ..HostConfig::default()
    };
    Ok(ContainerCreateBody {
        image: task.image,
        entrypoint: config.entrypoint,
        cmd: config.cmd,
        env: config.env,
        user: config.user,
        working_dir: config.working_dir,
        hostname: config.hostname.clone(),
        healthcheck: config.healthcheck,
        tty: config.tty,
        open_stdin: config.open_stdin,
        labels: Some(HashMap::from([(
            "skep.volume.restore-test".to_string(),
            "true".to_string(),
        )])),
        host_config: Some(HostConfig {
            // Without a network, the container could not resolve its own name.
            extra_hosts: config.hostname.map(|name| vec![format!("{name}:127.0.0.1")]),
            ..host_config
        }),
        ..ContainerCreateBody::default()
    })
}

/// Maps a mount of the task to a mount of the test container:
///
/// - A volume in the backup is replaced by its fetched copy.
/// - Host files (such as secrets) and read-only host directories are mounted read-only.
/// - Sockets and devices are omitted.
/// - Any other mount is empty.
fn test_mount(mount: Mount, dirs: &[VolumeDir]) -> Result<Option<Mount>, VolumeError> {
    let source = mount.source.clone().unwrap_or_default();
    let empty = Mount {
        target: mount.target.clone(),
        typ: Some(MountType::TMPFS),
        ..Mount::default()
    };
    if let Some(dir) = dirs.iter().find(|dir| is_within(&source, &dir.volume)) {
        let subpath = mount
            .volume_options
            .and_then(|options| options.subpath)
            .unwrap_or_default();
        let inside = format!("{}/{subpath}", &source[dir.volume.len()..]);
        if inside.split('/').any(|name| name == "..") || has_symlink_component(&dir.dir, &inside)? {
            return Err(VolumeError::permanent(format!(
                "the task mounts {source}, which leads through a symbolic link in the backup"
            )));
        }
        let source = Some(dir.dir.join(inside.trim_matches('/')).display().to_string());
        return Ok(Some(Mount {
            source,
            typ: Some(MountType::BIND),
            read_only: mount.read_only,
            ..empty
        }));
    }
    // A read-only mount is not enough for directories with sockets, because a socket can still be used
    // through it.
    let may_have_sockets = ["/run", "/var/run"]
        .iter()
        .any(|run| Path::new(&source).starts_with(run) || Path::new(run).starts_with(&source));
    let path = Path::new(&source);
    let is_read_only = mount.read_only == Some(true);
    Ok(match mount.typ {
        Some(MountType::TMPFS) => Some(mount),
        Some(MountType::BIND) if path.is_file() || path.is_dir() && is_read_only && !may_have_sockets => {
            Some(Mount {
                read_only: Some(true),
                ..mount
            })
        }
        Some(MountType::BIND) if !path.is_dir() => None,
        _ => Some(empty),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a container that runs for `lifetime_s` passes, and after how many seconds that is
    /// decided.
    async fn verdict(health: &str, lifetime_s: u64) -> (bool, u64) {
        let start = Instant::now();
        let inspect = || async {
            let is_running = start.elapsed().as_secs() < lifetime_s;
            let json = serde_json::json!({"State": {"Running": is_running, "Health": {"Status": health}}});
            Ok(serde_json::from_value(json).unwrap())
        };
        (
            wait_for_outcome(inspect).await.unwrap().is_ok(),
            start.elapsed().as_secs(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_container_must_become_healthy_or_keep_running() {
        assert_eq!(verdict("healthy", 5).await, (true, 0));
        assert_eq!(verdict("unhealthy", 5).await, (false, 0));
        assert_eq!(verdict("starting", 3600).await, (false, 900));
        assert_eq!(verdict("none", 3600).await, (true, 10));
        assert_eq!(verdict("none", 9).await, (false, 9));
    }

    #[test]
    fn restore_test_cannot_write_to_host_or_task() {
        let copy = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/", copy.path().join("link")).unwrap();
        let dirs = ["db", "/srv/db"].map(|volume| VolumeDir {
            volume: volume.to_string(),
            dir: copy.path().to_path_buf(),
        });
        let replace = |typ, source: &str, is_read_only| {
            let mount = Mount {
                typ: Some(typ),
                source: Some(source.to_string()),
                read_only: Some(is_read_only),
                ..Mount::default()
            };
            test_mount(mount, &dirs).map(|found| {
                found.map(|mount| (mount.source.map(PathBuf::from), mount.read_only == Some(true)))
            })
        };
        let mounted = |path: &Path, is_read_only| Ok(Some((Some(path.to_path_buf()), is_read_only)));
        assert_eq!(
            replace(MountType::VOLUME, "db", false),
            mounted(copy.path(), false)
        );
        assert_eq!(
            replace(MountType::BIND, "/srv/db/log", false),
            mounted(&copy.path().join("log"), false)
        );
        assert!(replace(MountType::BIND, "/srv/db/link", false).is_err());
        assert_eq!(
            replace(MountType::BIND, "/etc/passwd", false),
            mounted(Path::new("/etc/passwd"), true)
        );
        assert_eq!(
            replace(MountType::BIND, "/etc", true),
            mounted(Path::new("/etc"), true)
        );
        assert_eq!(replace(MountType::BIND, "/dev/null", true), Ok(None));
        for (typ, source, is_read_only) in [
            (MountType::VOLUME, "other", false),
            (MountType::BIND, "/etc", false),
            (MountType::BIND, "/", true),
        ] {
            assert_eq!(
                replace(typ, source, is_read_only),
                Ok(Some((None, false))),
                "{source}"
            );
        }
    }
}
