//! Creates the images for `skep test` and the gateway (`skep-own:...`). The images are empty, because the containers mount the agent's
//! program and the host's libraries. No registry is needed. An image is created when a task needs it, and removed after its last task.

use std::path::Path;

use bollard::body_full;
use bollard::query_parameters::{CreateImageOptionsBuilder, RemoveImageOptions};
use bytes::Bytes;
use futures_util::TryStreamExt;
use skep_common::blocking::in_place;
use skep_host::logging;
use skep_orchestrator::gateway;

use super::create::Creation;
use super::{CHANGE, Engine, EngineError, within};
use crate::gateway_files::GatewayFiles;

/// The image for `skep test`.
pub const TEST: &str = "skep-own:test";
const ALL: [&str; 2] = [TEST, gateway::IMAGE];
/// Where a container finds the agent's program.
pub const PROGRAM: &str = "/skep";
const LIBRARIES: [&str; 4] = ["/lib", "/lib64", "/usr/lib", "/usr/lib64"];
/// An empty tar archive: only the end-of-archive marker.
const NO_FILES: [u8; 1024] = [0; 1024];

impl Engine {
    pub async fn make_own_image(&self, name: &str) -> Result<(), EngineError> {
        let docker = self.client("make", name)?;
        let (repository, tag) = name.split_once(':').unwrap_or((name, "latest"));
        let options = CreateImageOptionsBuilder::default()
            .from_src("-")
            .repo(repository)
            .tag(tag)
            .build();
        let body = body_full(Bytes::from_static(&NO_FILES));
        let made = docker.create_image(Some(options), Some(body), None);
        let made = made.try_for_each(|_| async { Ok(()) });
        within("make", name, CHANGE, made).await
    }

    /// Removes the images, except those that a container uses or is about to use. Returns whether all are gone.
    pub async fn remove_own_images(&self, is_wanted: impl Fn(&str) -> bool) -> Result<bool, EngineError> {
        let mut are_gone = true;
        for name in ALL {
            if is_wanted(name) {
                are_gone = false;
                continue;
            }
            let docker = self.client("remove", name)?;
            let removed = docker.remove_image(name, None::<RemoveImageOptions>, None);
            match within("remove", name, CHANGE, removed).await {
                Ok(_) => {}
                Err(error) if error.status() == Some(404) => {}
                Err(error) if error.status() == Some(409) => are_gone = false,
                Err(error) => return Err(error),
            }
        }
        Ok(are_gone)
    }
}

pub fn is_own(image: &str) -> bool {
    ALL.contains(&image)
}

/// Mounts this agent's binary and the libraries that it needs into the container. A gateway container also gets its configuration socket.
///
/// # Errors
/// The binary's path is unknown, or the gateway's files cannot be created.
pub fn mount(creation: &mut Creation, files: &GatewayFiles) -> anyhow::Result<()> {
    let libraries = LIBRARIES.iter().filter(|path| Path::new(path).exists());
    let libraries = libraries.map(|path| format!("{path}:{path}:ro"));
    let host = creation.body.host_config.get_or_insert_default();
    let binds = host.binds.get_or_insert_default();
    if creation.body.image.as_deref() == Some(gateway::IMAGE) {
        in_place(|| files.prepare())?;
        binds.extend(files.binds());
        log_as_the_agent(creation.body.env.get_or_insert_default());
    } else {
        binds.push(format!("{}:{PROGRAM}:ro", std::env::current_exe()?.display()));
    }
    binds.extend(libraries);
    Ok(())
}

/// Passes the agent's log filter on, unless the service sets its own.
fn log_as_the_agent(environment: &mut Vec<String>) {
    let is_set = |entry: &String| entry.split('=').next() == Some(logging::VARIABLE);
    if !environment.iter().any(is_set) {
        environment.extend(logging::variable().map(|(name, filter)| format!("{name}={filter}")));
    }
}
