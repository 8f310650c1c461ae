//! Reads the files and variables that a project refers to.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};
use serde_json::Value;
use skep_client::endpoint::Endpoint;
use skep_client::json::{list, text};

use super::compose::Compose;
use crate::core::project::Project;
use crate::core::translate::{Client, FileInfo};

pub struct Files<'a> {
    compose: &'a Compose,
    is_remote: bool,
    /// The project with its paths as they were written. Null if it has no bind mounts.
    unresolved: Value,
}

impl<'a> Files<'a> {
    pub fn new(compose: &'a Compose, project: &Project) -> anyhow::Result<Self> {
        let mut mounts = project.services.values().flat_map(|service| &service.volumes);
        Ok(Self {
            compose,
            is_remote: Endpoint::current()?.is_remote(),
            unresolved: match mounts.any(|mount| mount.r#type == "bind") {
                true => compose.config_with_relative_paths()?,
                false => Value::Null,
            },
        })
    }
}

impl Client for Files<'_> {
    fn is_remote(&self) -> bool {
        self.is_remote
    }

    fn is_relative(&self, service: &str, target: &str) -> bool {
        let mut mounts = list(&self.unresolved["services"][service]["volumes"]).iter();
        mounts.any(|mount| mount["target"] == target && !text(&mount["source"]).starts_with('/'))
    }

    fn inspect(&self, path: &str) -> FileInfo {
        match fs::metadata(path) {
            Ok(metadata) if metadata.is_file() => FileInfo::File {
                size: metadata.len(),
                is_executable: metadata.permissions().mode() & 0o111 != 0,
            },
            Err(error) if error.kind() == ErrorKind::NotFound => FileInfo::Missing,
            _ => FileInfo::Other,
        }
    }

    fn read(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        fs::read(path).with_context(|| format!("read {path}"))
    }

    fn variable(&self, name: &str) -> anyhow::Result<String> {
        match std::env::var(name) {
            Ok(value) => Ok(value),
            Err(_) => find_variable(&self.compose.environment()?, name),
        }
    }
}

/// Finds a variable in the output of `docker compose config --environment`, which does not quote line breaks.
fn find_variable(environment: &str, name: &str) -> anyhow::Result<String> {
    let mut lines = environment.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    let value = value.with_context(|| format!("the variable {name} is not set"))?;
    ensure!(
        lines.next().is_none_or(|line| line.contains('=')),
        "the variable {name} has several lines: export it, or use a file"
    );
    Ok(value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_never_truncated() {
        let environment = "AB=1\nA=p$w=\nKEY=-----BEGIN\nabc\n-----END\n";
        assert_eq!(find_variable(environment, "A").unwrap(), "p$w=");
        assert!(find_variable(environment, "KEY").is_err());
        assert!(find_variable(environment, "B").is_err());
    }
}
