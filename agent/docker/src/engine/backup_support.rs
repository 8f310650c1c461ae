//! The Docker Engine calls that volume backups need: find the containers that write to a directory, run a
//! command in a container, and read the tail of a log.

use std::path::{Path, PathBuf};

use bollard::container::LogOutput;
use bollard::exec::StartExecResults;
use bollard::models::{ContainerInspectResponse, ExecConfig, MountPoint};
use bollard::query_parameters::LogsOptionsBuilder;
use futures_util::TryStreamExt;

use super::create::label;
use super::{
    Engine, EngineError, READ_TIMEOUT, WRITE_TIMEOUT, engine_error, if_exists, nested_volumes, with_timeout,
};

/// The max number of bytes to keep from the end of a program's output.
const MAX_TAIL_BYTES: usize = 1000;

/// The id of the service, if the container belongs to a task.
pub fn service_id(container: &ContainerInspectResponse) -> Option<&String> {
    container.config.as_ref()?.labels.as_ref()?.get(label::SERVICE_ID)
}

/// Returns a warning if an anonymous volume hides part of one of `dirs` in the task's container. Such a
/// volume comes from a `VOLUME` in the task's image, and its data is lost with the task. Mounts from the
/// service's spec cause no warning, and neither does a `VOLUME` that is kept.
pub fn hidden_volume(container: &ContainerInspectResponse, dirs: &[PathBuf]) -> Option<String> {
    service_id(container)?;
    let path = |text: &Option<String>| PathBuf::from(text.as_deref().unwrap_or_default());
    let mounts = container.mounts.as_deref().unwrap_or_default();
    let requested = container
        .host_config
        .as_ref()?
        .mounts
        .as_deref()
        .unwrap_or_default();
    let is_inside = |inner: &Path| {
        mounts.iter().any(|outer| {
            dirs.iter().any(|dir| path(&outer.source).starts_with(dir))
                && inner.starts_with(path(&outer.destination))
        })
    };
    let hidden = mounts
        .iter()
        .filter(|mount| mount.name.is_some())
        .map(|mount| path(&mount.destination));
    let mut hidden = hidden.filter(|target| requested.iter().all(|mount| path(&mount.target) != *target));
    let nested = nested_volumes::of_container(container);
    let is_kept = |target: &Path| {
        nested
            .iter()
            .any(|mount| mount.nested.target == target && mount.is_kept())
    };
    let target = hidden.find(|target| is_inside(target) && !is_kept(target))?;
    Some(format!(
        "the image keeps {} in an anonymous volume, which is lost with the task. Save that data, then mount a named volume there",
        target.display()
    ))
}

fn keep_tail(tail: &mut Vec<u8>, more: &[u8]) {
    tail.extend_from_slice(more);
    tail.drain(..tail.len().saturating_sub(MAX_TAIL_BYTES));
}

impl Engine {
    /// The running containers that may write to one of the directories, or to something inside it.
    pub async fn writers(&self, dirs: Vec<PathBuf>) -> Result<Vec<ContainerInspectResponse>, EngineError> {
        let writes = |mount: &MountPoint| {
            let source = Path::new(mount.source.as_deref().unwrap_or_default());
            mount.rw != Some(false) && dirs.iter().any(|dir| source.starts_with(dir))
        };
        let mut writers = Vec::new();
        for container in self.list(false, None).await? {
            if container.mounts.iter().flatten().any(writes)
                && let Some(id) = &container.id
            {
                let inspected = if_exists(self.inspect(id).await)?;
                writers.extend(inspected);
            }
        }
        Ok(writers)
    }

    /// Runs a shell command in a container, without a time limit. Returns its exit code and the end of its
    /// error output.
    pub async fn exec(&self, id: &str, command: &str) -> Result<(i64, String), EngineError> {
        const ACTION: &str = "run a command in";
        let docker = self.client(ACTION, id)?;
        let config = ExecConfig {
            cmd: Some(["/bin/sh", "-c", command].map(str::to_string).to_vec()),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            ..ExecConfig::default()
        };
        let exec = with_timeout(ACTION, id, READ_TIMEOUT, docker.create_exec(id, config))
            .await?
            .id;
        let mut tail = Vec::new();
        if let StartExecResults::Attached { mut output, .. } =
            with_timeout(ACTION, id, WRITE_TIMEOUT, docker.start_exec(&exec, None)).await?
        {
            while let Some(chunk) = output
                .try_next()
                .await
                .map_err(|error| engine_error(ACTION, id, error))?
            {
                if let LogOutput::StdErr { message } = chunk {
                    keep_tail(&mut tail, &message);
                }
            }
        }
        // Poll for the exit code, because the output can end before the command exits.
        loop {
            let state = with_timeout(ACTION, id, READ_TIMEOUT, docker.inspect_exec(&exec)).await?;
            if state.running != Some(true) {
                return Ok((
                    state.exit_code.unwrap_or(-1),
                    String::from_utf8_lossy(&tail).trim().to_string(),
                ));
            }
            tokio::time::sleep(READ_TIMEOUT / 100).await;
        }
    }

    /// The end of a container's log.
    pub async fn log_tail(&self, id: &str) -> Result<String, EngineError> {
        let docker = self.client("read the log of", id)?;
        let options = LogsOptionsBuilder::default()
            .stdout(true)
            .stderr(true)
            .tail("10")
            .build();
        let chunks: Vec<LogOutput> = with_timeout(
            "read the log of",
            id,
            READ_TIMEOUT,
            docker.logs(id, Some(options)).try_collect(),
        )
        .await?;
        let mut tail = Vec::new();
        chunks
            .into_iter()
            .for_each(|chunk| keep_tail(&mut tail, &chunk.into_bytes()));
        Ok(String::from_utf8_lossy(&tail).trim().to_string())
    }
}
