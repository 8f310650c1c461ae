//! Translates secrets and configs, and a service's references to them.

use anyhow::{Context as _, bail, ensure};
use skep_model::shell::{inline, quote};
use skep_model::{
    ContainerSpec, Driver, FileTarget, SecretOrConfigKind, SecretOrConfigReference, SecretOrConfigSpec,
};
use skep_orchestrator::secret_config::check_spec;
use skep_orchestrator::volume_data::bind_mounts::is_within;

use super::context::Context;
use super::dependencies::is_awaited;
use crate::core::project::{FileReference, SecretOrConfig};

const DEFAULT_MODE: u32 = 0o444;

pub fn attach(cx: &mut Context, container: &mut ContainerSpec) {
    container.secrets = references(cx, SecretOrConfigKind::Secret);
    container.configs = references(cx, SecretOrConfigKind::Config);
}

fn references(cx: &mut Context, kind: SecretOrConfigKind) -> Vec<SecretOrConfigReference> {
    let (used, defined) = match kind {
        SecretOrConfigKind::Secret => (&cx.service.secrets, &cx.project.secrets),
        SecretOrConfigKind::Config => (&cx.service.configs, &cx.project.configs),
    };
    let mut references = Vec::new();
    for reference in used {
        let object = defined.get(&reference.source).context("it is not defined");
        match object.and_then(|object| require(cx, kind, object).map(|()| object)) {
            Ok(object) => references.push(SecretOrConfigReference {
                name: object.name.clone(),
                file: Some(FileTarget {
                    name: target(cx, kind, reference),
                    uid: reference.uid.as_deref().unwrap_or("0").to_string(),
                    gid: reference.gid.as_deref().unwrap_or("0").to_string(),
                    mode: reference.mode.map_or(DEFAULT_MODE, |mode| mode.0),
                }),
                ..SecretOrConfigReference::default()
            }),
            Err(error) => {
                let text = format!("{}s.{}: {error:#}", kind.as_str(), reference.source);
                cx.report.error(text);
            }
        }
    }
    references.sort_by(|a, b| a.name.cmp(&b.name));
    references
}

/// Returns the target file name that `docker stack deploy` would use. For a secret without a target, that
/// command uses `NAME`, but Compose prints `/run/secrets/NAME`. This function shortens such a path to `NAME`,
/// unless the existing service already uses the full path.
fn target(cx: &Context, kind: SecretOrConfigKind, reference: &FileReference) -> String {
    let FileReference { source, target, .. } = reference;
    let existing = cx.existing.iter().flat_map(|spec| &spec.task.container.secrets);
    let mut existing = existing.filter_map(|secret| secret.file.as_ref());
    let is_default = kind == SecretOrConfigKind::Secret
        && target.strip_prefix("/run/secrets/") == Some(source)
        && !existing.any(|file| file.name == *target);
    if is_default || target.is_empty() {
        source
    } else {
        target
    }
    .clone()
}

/// Adds the secret or config to the stack, or checks that an external one exists.
fn require(cx: &mut Context, kind: SecretOrConfigKind, object: &SecretOrConfig) -> anyhow::Result<()> {
    let name = &object.name;
    if object.external {
        let exists = cx.swarm.secret_or_config(kind, name).is_some();
        let create = format!("docker {} create {} FILE", kind.as_str(), quote(name));
        ensure!(exists, "run {} first", inline(&create));
        return Ok(());
    }
    // Do not load the same secret or config twice. Its file may be a pipe, which can be read only once.
    if cx.stack.secrets_and_configs.contains_key(&(kind, name.clone())) {
        return Ok(());
    }
    let data = match (object.file.as_str(), object.environment.as_str()) {
        ("", "") => object.content.clone().into_bytes(),
        ("", variable) => cx.client.variable(variable)?.into_bytes(),
        (file, _) => {
            warn_of_writer(cx, kind, file);
            cx.client.read(file)?
        }
    };
    let templating = Some(&object.template_driver).filter(|driver| !driver.is_empty());
    let spec = SecretOrConfigSpec {
        name: name.clone(),
        labels: cx.with_namespace(&object.labels),
        data: data.into(),
        templating: templating.map(|driver| Driver {
            name: driver.clone(),
            ..Driver::default()
        }),
    };
    add(cx, kind, spec)
}

/// Warns if an init job can write to the file. Compose mounts the file, so its containers see what the job writes.
fn warn_of_writer(cx: &mut Context, kind: SecretOrConfigKind, file: &str) {
    let project = cx.project;
    let mut jobs = project
        .services
        .iter()
        .filter(|(key, _)| is_awaited(project, key));
    let writer = jobs.find(|(_, job)| {
        let mut binds = job.volumes.iter().filter(|mount| mount.r#type == "bind");
        binds.any(|mount| !mount.read_only && is_within(file, &mount.source))
    });
    if let Some((job, _)) = writer {
        cx.report.warn(format!(
            "the {} in {file} is read before the job {job} runs. If that job writes the file, tasks get the old \
             content: use a bind mount or a volume instead",
            kind.as_str()
        ));
    }
}

pub fn add(cx: &mut Context, kind: SecretOrConfigKind, spec: SecretOrConfigSpec) -> anyhow::Result<()> {
    if let Err(rejection) = check_spec(kind, &spec) {
        bail!(rejection.message);
    }
    let existing = cx.swarm.secret_or_config(kind, &spec.name);
    ensure!(
        existing.is_none_or(|existing| existing.spec.templating == spec.templating),
        "template_driver cannot change: rename the {}",
        kind.as_str()
    );
    cx.stack
        .secrets_and_configs
        .insert((kind, spec.name.clone()), spec);
    Ok(())
}
