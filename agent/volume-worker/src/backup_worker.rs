//! `skep-volume-worker backup`: the process that reads and writes the repository for the agent.
//! `agent/volume/src/backups/worker_client.rs` starts it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prost::Message;
use serde_json::{Value, json};
use skep_common::blocking::blocking;
use skep_model::RepositoryAssignment;
use skep_storage::backups::{Activity, Work, WorkRequest};
use skep_storage::worker::{Channel, serve};
use skep_storage::{Error, Options};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::s3::S3;
use crate::restic::Repository;
use crate::storage::{DirStorage, Storage};

/// How often progress is reported. Each report becomes an entry in the Raft log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the worker process.
///
/// # Errors
/// Fails if this process was not started by the agent.
pub async fn run() -> anyhow::Result<()> {
    serve(handle).await?;
    // Exit directly, because returning would wait for work that cannot be cancelled.
    std::process::exit(0)
}

async fn handle(channel: &mut Channel) -> Result<(), Error> {
    let WorkRequest { repository, work } = channel.request().await?;
    let repository = RepositoryAssignment::decode(repository.as_slice())
        .map_err(|error| Error::Backup(error.to_string()))?;
    let activity = Arc::new(Activity::default());
    let runtime = Handle::current();
    let counters = activity.clone();
    let mut working = std::pin::pin!(blocking(move || perform(&repository, work, activity, runtime)));
    let mut steps = 0;
    loop {
        match timeout(PROGRESS_INTERVAL, &mut working).await {
            Ok(result) => return channel.respond(result?).await,
            Err(_) if counters.steps.load(Ordering::Relaxed) == steps => {}
            Err(_) => {
                steps = counters.steps.load(Ordering::Relaxed);
                channel.report(counters.bytes.load(Ordering::Relaxed)).await?;
            }
        }
    }
}

fn perform(
    config: &RepositoryAssignment,
    work: Work,
    activity: Arc<Activity>,
    runtime: Handle,
) -> Result<Value, Error> {
    let open_storage = || -> Result<Box<dyn Storage>, Error> {
        Ok(match config.location.starts_with('/') {
            true => Box::new(DirStorage(config.location.clone().into())),
            false => Box::new(S3::new(config, runtime.clone())?),
        })
    };
    let storage = open_storage()?;
    let repository = match &work {
        Work::Exists => return Ok(json!(Repository::exists(&*storage)?)),
        Work::ListFiles { dir } => {
            return Ok(storage.list(dir)?.into_iter().map(|(name, _)| name).collect());
        }
        Work::ReadFile { name } => return Ok(json!(storage.read(name, None)?.map(hex::encode))),
        Work::WriteFile {
            name,
            content,
            outdated,
        } => {
            let content = hex::decode(content).map_err(|error| Error::Backup(error.to_string()))?;
            storage.write(name, content)?;
            if !outdated.is_empty() && storage.may_remove()? {
                outdated.iter().try_for_each(|name| storage.remove(name))?;
            }
            return Ok(Value::Null);
        }
        Work::CheckKey => match Repository::with_key(storage, &config.master_key, activity) {
            Err(Error::WrongSecret(_)) => return Ok(json!(false)),
            opened => opened?,
        },
        Work::Connect {
            password: Some(password),
        } => match Repository::exists(&*storage)? {
            true => match Repository::with_password(storage, password, activity.clone()) {
                // The password of an older repository may start with the byte order mark of its file.
                Err(Error::WrongSecret(_)) => {
                    Repository::with_password(open_storage()?, &format!("\u{feff}{password}"), activity)?
                }
                opened => opened?,
            },
            false => Repository::create(storage, password, activity)?,
        },
        _ => Repository::with_key(storage, &config.master_key, activity)?,
    };
    Ok(match work {
        Work::Exists | Work::CheckKey => json!(true),
        Work::Connect { .. } => json!((repository.master_key(), repository.may_remove()?)),
        Work::AddPassword { password } => repository.add_password(&password).map(|()| Value::Null)?,
        Work::List => json!(repository.backups()?),
        Work::Save { backup, dirs } => json!(repository.save(&backup, &dirs)?),
        Work::Fetch { id, dirs } => repository
            .restore(&id, &dirs, Options::default().keep_free)
            .map(|()| Value::Null)?,
        Work::Prune { swarm, now, keep } if repository.may_remove()? => {
            json!(repository.prune(&swarm, now, &keep)?)
        }
        Work::Prune { .. } | Work::ListFiles { .. } | Work::ReadFile { .. } | Work::WriteFile { .. } => {
            Value::Null
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_opens_a_repository_that_has_it_with_a_byte_order_mark() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let config = RepositoryAssignment {
            location: dir.path().display().to_string(),
            ..RepositoryAssignment::default()
        };
        let connect = |password: &str| {
            let password = Some(password.to_string());
            perform(
                &config,
                Work::Connect { password },
                Arc::default(),
                runtime.handle().clone(),
            )
        };
        let created = connect("\u{feff}correct horse").unwrap();
        assert_eq!(connect("correct horse").unwrap(), created);
        assert!(matches!(connect("wrong"), Err(Error::WrongSecret(_))));
    }
}
