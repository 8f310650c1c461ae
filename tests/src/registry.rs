//! Runs a password-protected image registry for tests, and logs in to it. The server is in
//! `tests/testbox/src/registry.rs`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::client::{Background, Client};
use crate::cluster::Cluster;
use crate::machines::Machines;
use crate::{images, network, target_dir, testbox};

/// Serves until it is dropped.
pub struct Registry {
    load: Option<Background>,
    directory: PathBuf,
}

impl Registry {
    /// Serves busybox under each of the tags in every repository. Clients must send `auth`, the base64 of
    /// `user:password`.
    pub fn start(cluster: &Cluster, auth: &str, tags: &[&str]) -> Result<Self> {
        Self::start_on(&cluster.client, &cluster.settings.images, auth, tags)
    }

    /// Like [`Self::start`], for machines.
    pub fn start_for_machines(machines: &Machines, auth: &str, tags: &[&str]) -> Result<Self> {
        Self::start_on(
            &machines.client,
            &images::archive(&testbox::build()?)?,
            auth,
            tags,
        )
    }

    fn start_on(client: &Client, archive: &Path, auth: &str, tags: &[&str]) -> Result<Self> {
        let directory = target_dir().join(format!("registry-{}", std::process::id()));
        let mut registry = Self {
            load: None,
            directory,
        };
        let directory = registry.directory.display().to_string();
        images::registry(archive, &registry.directory, tags).context("make a registry")?;
        let mut load = client.start(&["registry", &directory, "--auth", auth])?;
        let ready = load.line()?;
        ensure!(ready.starts_with("serving"), "the registry says {ready:?}");
        registry.load = Some(load);
        Ok(registry)
    }

    /// Returns the host and port, as they appear in image names.
    pub fn name(&self) -> String {
        format!("{}:5000", network::CLIENT_ADDRESS)
    }

    /// Stops the server.
    pub fn stop(&mut self) {
        self.load = None;
    }

    /// Returns the docker command as it runs for a user who has logged in with these credentials.
    pub fn logged_in(&self, mut command: Command, auth: &str) -> Result<Command> {
        let config = self.directory.join("login");
        fs::create_dir_all(&config)?;
        let auths = json!({"auths": {self.name(): {"auth": auth}}});
        fs::write(config.join("config.json"), auths.to_string())?;
        command.env("DOCKER_CONFIG", &config);
        Ok(command)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.stop();
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            eprintln!("remove {}: {error}", self.directory.display());
        }
    }
}
