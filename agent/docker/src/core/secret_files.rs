//! Turns a task's secrets and configs into files, each with its path in the container, owner, mode and
//! content. Expands templates, and fails if a template is wrong or a secret or config is missing.
//! `task_files.rs` writes the files.

use bytes::Bytes;
use skep_model::desired_state::DesiredState;
use skep_model::{
    ContainerSpec, FileTarget, SecretOrConfigId, SecretOrConfigKind, TaskAssignment, secret_or_config_key,
};
use skep_template::spec::{ExpandError, expand_spec};
use skep_template::{CallError, SecretFunctions, TemplateError, TemplateValues, expand_bytes};

/// Directory for secrets whose target is not an absolute path.
const SECRETS_DIR: &str = "/run/secrets";

/// A secret or config file, as the container sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretFile {
    pub target: String,
    pub uid: u32,
    pub gid: u32,
    /// The file's permission bits.
    pub mode: u32,
    pub data: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretFileError {
    /// The secret or config was removed after the task was created, or the managers have not sent it yet.
    #[error("unable to get {kind} from {kind} store: {kind} {id} not found")]
    Missing {
        kind: &'static str,
        id: SecretOrConfigId,
    },
    /// A template could not be expanded. The message is the same as Swarm's (swarmkit template/getter.go).
    #[error("failed to expand templated {kind} {id}: {source}")]
    Template {
        kind: &'static str,
        id: SecretOrConfigId,
        source: TemplateError,
    },
    #[error("failed to expand templated {kind} {id}: unrecognized template type {driver:?}")]
    UnknownDriver {
        kind: &'static str,
        id: SecretOrConfigId,
        driver: String,
    },
    #[error("the owner of {kind} {name} is not a number: {owner:?}")]
    InvalidOwner {
        kind: &'static str,
        name: String,
        owner: String,
    },
    #[error(transparent)]
    Spec(#[from] ExpandError),
}

/// Builds the files for all secrets and configs of the task.
pub fn files(
    task: &TaskAssignment,
    desired: &DesiredState,
    values: &TemplateValues,
) -> Result<Vec<SecretFile>, SecretFileError> {
    let spec = &expand_spec(&task.spec.container, values)?;
    let functions = TemplateFunctions { spec, desired };
    let mut files = Vec::new();
    for (kind, reference) in spec.references() {
        // Every reference has a file, because the managers refuse references without one.
        let Some(file) = &reference.file else { continue };
        let kind_name = kind.as_str();
        let id = reference.id.clone();
        let Some(assignment) = desired
            .assignments
            .secrets_and_configs
            .get(&secret_or_config_key(kind, &reference.content_id()))
        else {
            return Err(SecretFileError::Missing { kind: kind_name, id });
        };
        let data = if assignment.templating.is_empty() {
            assignment.data.clone()
        } else if assignment.templating != "golang" {
            let driver = assignment.templating.clone();
            return Err(SecretFileError::UnknownDriver {
                kind: kind_name,
                id,
                driver,
            });
        } else {
            let expanded = expand_bytes(&assignment.data, values, Some(&functions));
            let expanded = expanded.map_err(|source| SecretFileError::Template {
                kind: kind_name,
                id,
                source,
            })?;
            Bytes::from(expanded)
        };
        files.push(SecretFile {
            target: target_path(kind, file),
            uid: parse_owner(kind_name, &reference.name, &file.uid)?,
            gid: parse_owner(kind_name, &reference.name, &file.gid)?,
            mode: file.mode & 0o777,
            data,
        });
    }
    Ok(files)
}

/// Parses the user or group id of a file's owner. An empty string means root.
fn parse_owner(kind: &'static str, name: &str, owner: &str) -> Result<u32, SecretFileError> {
    if owner.is_empty() {
        return Ok(0);
    }
    owner.parse().map_err(|_| SecretFileError::InvalidOwner {
        kind,
        name: name.to_string(),
        owner: owner.to_string(),
    })
}

/// Returns the file's path in the container (moby daemon/container/container_unix.go `getSecretTargetPath`,
/// `getConfigTargetPath`).
fn target_path(kind: SecretOrConfigKind, file: &FileTarget) -> String {
    match kind {
        _ if file.name.starts_with('/') => file.name.clone(),
        SecretOrConfigKind::Secret => format!("{SECRETS_DIR}/{}", file.name),
        SecretOrConfigKind::Config => format!("/{}", file.name),
    }
}

/// The `secret`, `config` and `env` template functions. A template can read only its own task's secrets and
/// configs, by their target names. `env` returns a variable with its templates expanded. `secret` and
/// `config` return the content unexpanded.
struct TemplateFunctions<'a> {
    spec: &'a ContainerSpec,
    desired: &'a DesiredState,
}

impl TemplateFunctions<'_> {
    fn data(&self, kind: SecretOrConfigKind, target: &str) -> Result<Vec<u8>, CallError> {
        let task_refs = self.spec.references().filter(|(k, _)| *k == kind);
        let reference = task_refs
            .map(|(_, reference)| reference)
            .find(|r| r.file.as_ref().is_some_and(|f| f.name == target));
        let not_found = |what: String| CallError(format!("{} {what} not found", kind.as_str()));
        let reference = reference.ok_or_else(|| not_found(format!("target {target}")))?;
        let assignment = self
            .desired
            .assignments
            .secrets_and_configs
            .get(&secret_or_config_key(kind, &reference.content_id()));
        let assignment = assignment.ok_or_else(|| not_found(reference.id.to_string()))?;
        Ok(assignment.data.to_vec())
    }
}

impl SecretFunctions for TemplateFunctions<'_> {
    fn secret(&self, target: &str) -> Result<Vec<u8>, CallError> {
        self.data(SecretOrConfigKind::Secret, target)
    }

    fn config(&self, target: &str) -> Result<Vec<u8>, CallError> {
        self.data(SecretOrConfigKind::Config, target)
    }

    fn env(&self, name: &str) -> String {
        let mut pairs = self.spec.env.iter().filter_map(|line| line.split_once('='));
        let found = pairs.find(|(key, _)| *key == name);
        found.map(|(_, value)| value.to_string()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::{Assignments, SecretOrConfigAssignment, SecretOrConfigReference};

    use super::*;

    fn reference(id: &str, name: &str) -> SecretOrConfigReference {
        let file = FileTarget {
            name: name.into(),
            uid: "7".into(),
            gid: "8".into(),
            mode: 0o100_440,
        };
        SecretOrConfigReference {
            id: id.into(),
            name: id.into(),
            file: Some(file),
            revision: 0,
        }
    }

    fn desired() -> DesiredState {
        let item = |kind: SecretOrConfigKind, id: &str, data: &str, templating: &str| {
            Assignments::single(SecretOrConfigAssignment {
                kind: kind.into(),
                id: id.into(),
                data: Bytes::from(data.to_string()),
                templating: templating.into(),
            })
        };
        let template = "{{.Service.Name}} {{secret \"key\"}} {{env \"A\"}}";
        let items = [
            item(SecretOrConfigKind::Secret, "s1", "hunter2", ""),
            Assignments::single(SecretOrConfigAssignment {
                kind: SecretOrConfigKind::Secret.into(),
                id: "binary".into(),
                data: Bytes::from_static(b"\xff"),
                templating: String::new(),
            }),
            item(SecretOrConfigKind::Config, "c1", template, "golang"),
            item(SecretOrConfigKind::Config, "c2", "{{secret \"other\"}}", "golang"),
            item(SecretOrConfigKind::Config, "c3", "{{ x }}", "jinja"),
        ];
        DesiredState {
            assignments: Arc::new(items.into_iter().collect()),
            ..DesiredState::default()
        }
    }

    fn read(secrets: &[(&str, &str)], configs: &[(&str, &str)]) -> Result<Vec<SecretFile>, String> {
        let mut task = TaskAssignment::default();
        let container = &mut task.spec.container;
        container.secrets = secrets.iter().map(|(id, name)| reference(id, name)).collect();
        container.configs = configs.iter().map(|(id, name)| reference(id, name)).collect();
        container.env = vec!["A=b={{.Service.Name}}".into()];
        let values = TemplateValues {
            service_name: "web",
            ..TemplateValues::default()
        };
        files(&task, &desired(), &values).map_err(|error| error.to_string())
    }

    #[test]
    fn target_paths_match_swarm() {
        let files = read(&[("s1", "key"), ("s1", "/etc/key")], &[("c1", "app.conf")]).unwrap();
        let seen: Vec<_> = files
            .iter()
            .map(|f| (f.target.as_str(), f.data.as_ref()))
            .collect();
        assert_eq!(
            seen,
            [
                ("/run/secrets/key", &b"hunter2"[..]),
                ("/etc/key", b"hunter2"),
                ("/app.conf", b"web hunter2 b=web"),
            ]
        );
        assert_eq!((files[0].uid, files[0].gid, files[0].mode), (7, 8, 0o440));
    }

    #[test]
    fn owners_are_numbers() {
        assert_eq!(parse_owner("secret", "key", ""), Ok(0));
        assert_eq!(parse_owner("secret", "key", "7"), Ok(7));
        let error = parse_owner("secret", "key", "nobody").unwrap_err();
        assert_eq!(
            error.to_string(),
            "the owner of secret key is not a number: \"nobody\""
        );
    }

    #[test]
    fn error_names_missing_secret_or_config() {
        assert_eq!(
            read(&[("s2", "x")], &[]).unwrap_err(),
            "unable to get secret from secret store: secret s2 not found"
        );
        // The node has s1, but the task does not reference it under that name.
        let error = read(&[("s1", "key")], &[("c2", "x")]).unwrap_err();
        assert!(
            error.starts_with("failed to expand templated config c2: template: expansion:1:2"),
            "{error}"
        );
        assert!(error.ends_with("secret target other not found"), "{error}");
        assert_eq!(
            read(&[], &[("c3", "x")]).unwrap_err(),
            "failed to expand templated config c3: unrecognized template type \"jinja\""
        );
    }

    #[test]
    fn template_reads_binary_secret() {
        let secrets = [("binary", "key")];
        assert_eq!(read(&secrets, &[]).unwrap()[0].data, Bytes::from_static(b"\xff"));
        let files = read(&secrets, &[("c1", "app.conf")]).unwrap();
        assert!(files[1].data.contains(&0xff), "{:?}", files[1].data);
    }
}
