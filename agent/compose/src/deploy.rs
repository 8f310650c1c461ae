//! The steps of a deployment: translate and check the project, build its images, show the changes, and apply
//! them. Nothing changes in the swarm before every check has passed.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use skep_client::docker_api::Service;
use skep_docker::logins::Logins;
use skep_host::{say, say_error};
use skep_model::image_digest::{self, Distribution};
use skep_model::{STACK_LABEL, SecretOrConfigKind, ServiceSpec, UpdateOrder};
use skep_orchestrator::{labels, local_image};

use crate::core::deployment::Deployment;
use crate::core::desired_stack::{Report, Stack, StackService};
use crate::core::image::{self, Failures, ResolveImage};
use crate::core::plan::{Step, obsolete_services, orphan_conflicts};
use crate::core::swarm_state::Swarm;
use crate::core::translate::translate;
use crate::core::{kept_volumes, platforms, takeover, unsupported, update_order};
use crate::image_volumes::MissingImages;
use crate::io::compose::Compose;
use crate::io::project_files::Files;
use crate::io::{images, manager};
use crate::options::Options;
use crate::rollback::Recovery;
use crate::{image_volumes, rollout};

/// For each service, the reasons for an update that a comparison of specs does not reveal, such as a rebuilt
/// image.
type Reasons = BTreeMap<String, Vec<String>>;

/// Deploys the project, and waits until its services run and its jobs have completed.
///
/// # Errors
/// The project cannot work in a swarm, a build or a request fails, or a service does not come up. The
/// changed services are then rolled back if that is safe. The command can be run again.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let compose = Compose::new(options);
    let mut report = Report::default();
    let project = unsupported::read(&compose.config()?, &mut report).context("read the project")?;
    let mut swarm = manager::read_swarm(&project).await?;
    let last = Deployment::read(&project.name, &swarm.configs)?;
    let containers = manager::count_compose_containers(&project.name).await?;
    let in_compose = takeover::assume_down(&project, &mut swarm, containers);
    let mut stack = translate(&project, &Files::new(&compose, &project)?, &swarm, &mut report);
    let removed = find_removed(&compose, &stack, &swarm, options.prune, &mut report);
    let mut reasons = Reasons::new();
    let mut changes: Vec<String> = stack
        .new_networks
        .iter()
        .map(|network| format!("+ network {}", network.name))
        .collect();
    changes.extend(
        stack
            .attachable_networks
            .iter()
            .map(|name| format!("~ network {name}\n    attachable")),
    );
    changes.extend(compare_secrets_and_configs(&stack, &swarm, &mut reasons, &mut report).await?);
    report.errors.extend(manager::check(&stack, &removed).await?);
    report.check()?;

    let built = project
        .services
        .iter()
        .filter(|(_, service)| service.build.is_some() && !options.no_build);
    let built = built.map(|(key, _)| key.as_str()).collect::<Vec<_>>().join(", ");
    if !built.is_empty() && !options.dry_run {
        say_error!("Building {built} on {}", swarm.node);
        compose.build()?;
    }
    let services = std::mem::take(&mut stack.services);
    let (mut steps, orders) = plan(options, services, &swarm, reasons, &mut report).await?;
    image_volumes::warn_about_late_mounts(&steps, &swarm, &mut report).await;
    changes.extend(steps.iter().filter_map(Step::describe));
    changes.extend(
        removed
            .iter()
            .map(|service| format!("- service {}", service.spec.name)),
    );
    match changes.is_empty() {
        true => say!("No changes to stack {}.", stack.name),
        false => say!("Changes to stack {}:\n{}", stack.name, changes.join("\n")),
    }
    print_placement(&stack, &steps, &swarm);
    if !changes.is_empty() && !orders.is_empty() {
        say!("Update order:\n  {}", orders.join("\n  "));
    }
    for warning in report.warning_lines() {
        say_error!("warning: {warning}");
    }
    if options.dry_run {
        if !built.is_empty() {
            say!("A deployment first builds {built}. A changed image also updates its services.");
        }
        if !in_compose.is_empty() {
            say!("{}", takeover::advice(&in_compose));
        }
        return Ok(());
    }
    ensure!(
        in_compose.is_empty(),
        "the images are ready, but nothing was deployed. {}",
        takeover::advice(&in_compose)
    );
    apply(&stack, &swarm, &mut steps, &removed, last, options.timeout).await?;
    say!("Stack {} is deployed.", stack.name);
    Ok(())
}

/// Changes the swarm. `last` is the record of the stack's last deployment.
async fn apply(
    stack: &Stack,
    swarm: &Swarm,
    steps: &mut [Step],
    removed: &[&Service],
    last: Option<Deployment>,
    timeout: Duration,
) -> anyhow::Result<()> {
    let deployment = Deployment::begin(last, &swarm.services, steps, removed);
    store_objects(stack, swarm, steps, deployment.as_ref()).await?;
    let steps = &*steps;
    let recovery = deployment.as_ref().map(|deployment| Recovery {
        stack: &stack.name,
        deployment,
        steps,
        before: &swarm.services,
        timeout,
    });
    let would_restore = |snapshot: &rollout::Snapshot, name: &str| {
        recovery
            .as_ref()
            .is_some_and(|recovery| recovery.would_restore(snapshot, name))
    };
    let deployed = async {
        // As in `docker stack deploy`, removals come first. A renamed service needs the ports of the old one.
        for service in removed {
            manager::remove_service(service).await?;
        }
        rollout::run(&stack.name, steps, timeout, would_restore).await
    };
    if let Err(failure) = deployed.await {
        return Err(match &recovery {
            Some(recovery) => recovery.recover(failure).await,
            None => failure,
        });
    }
    rollout::remove_volume_pins(&stack.name, steps).await
}

/// Stores everything that the services need, and the record of the deployment.
async fn store_objects(
    stack: &Stack,
    swarm: &Swarm,
    steps: &mut [Step],
    deployment: Option<&Deployment>,
) -> anyhow::Result<()> {
    for network in &stack.new_networks {
        manager::create_network(network).await?;
    }
    for network in &stack.attachable_networks {
        manager::make_attachable(network).await?;
    }
    store_secrets_and_configs(stack, swarm, steps).await?;
    if let Some(deployment) = deployment {
        let record = deployment.to_config(&stack.name)?;
        let existing = swarm.secret_or_config(SecretOrConfigKind::Config, &record.name);
        manager::put_secret_or_config(SecretOrConfigKind::Config, &record, existing).await?;
    }
    Ok(())
}

fn print_placement(stack: &Stack, steps: &[Step], swarm: &Swarm) {
    let specs = steps.iter().map(|step| &step.service.spec);
    let existing = |name: &str| swarm.service(name).map(|service| &service.spec);
    let kept = kept_volumes::describe(specs.map(|spec| (spec, existing(&spec.name))));
    let entries: Vec<String> = stack.placement.iter().cloned().chain(kept).collect();
    if !entries.is_empty() {
        say!("Placement:\n= {}", entries.join("\n= "));
    }
}

/// Returns the services that `--prune` removes. Without that option, warns about them, and refuses a new
/// service that writes to their volumes.
fn find_removed<'a>(
    compose: &Compose,
    stack: &Stack,
    swarm: &'a Swarm,
    prune: bool,
    report: &mut Report,
) -> Vec<&'a Service> {
    if obsolete_services(stack, swarm, &[]).is_empty() {
        return Vec::new();
    }
    // Ask Compose for the services of all profiles. A service of an inactive profile is still part of the
    // project, so it is not obsolete.
    let gone = match compose.all_services() {
        Ok(keys) => obsolete_services(stack, swarm, &keys),
        Err(error) => {
            let text = format!("cannot determine which services were removed from the project: {error:#}");
            match prune {
                true => report.error(text),
                false => report.warn(text),
            }
            return Vec::new();
        }
    };
    if prune {
        return gone;
    }
    report.errors.extend(orphan_conflicts(stack, swarm, &gone));
    for service in gone {
        report.warn(format!(
            "the project has no service {}: --prune removes it",
            service.spec.name
        ));
    }
    Vec::new()
}

/// Returns the changes to secrets and configs, and adds them to the reasons of the services that use them.
async fn compare_secrets_and_configs(
    stack: &Stack,
    swarm: &Swarm,
    reasons: &mut Reasons,
    report: &mut Report,
) -> anyhow::Result<Vec<String>> {
    let mut changes = Vec::new();
    for ((kind, name), spec) in &stack.secrets_and_configs {
        let title = format!("{} {name}", kind.as_str());
        let Some(existing) = swarm.secret_or_config(*kind, name) else {
            changes.push(format!("+ {title}"));
            continue;
        };
        let content = manager::put_content(*kind, spec, true).await?;
        if content.changed && existing.spec.labels.get(STACK_LABEL) != Some(&stack.name) {
            report.error(format!(
                "{title} has other content, and is not this stack's: mark it as external, or rename it"
            ));
        }
        if content.changed || existing.spec.labels != spec.labels {
            changes.push(format!("~ {title}"));
        }
        for service in content.services {
            reasons
                .entry(service)
                .or_default()
                .push(format!("new content of {title}"));
        }
    }
    Ok(changes)
}

/// Resolves the images, and compares each service with the swarm's. Also returns the plan's lines about the
/// update order.
async fn plan(
    options: &Options,
    services: Vec<StackService>,
    swarm: &Swarm,
    mut reasons: Reasons,
    report: &mut Report,
) -> anyhow::Result<(Vec<Step>, Vec<String>)> {
    let logins = match options.with_registry_auth {
        true => Logins::read()?,
        false => Logins::default(),
    };
    let mut resolved = BTreeMap::new();
    let mut planned = Vec::new();
    let mut orders = Vec::new();
    let mut unresolved = Failures::default();
    let mut missing_images = MissingImages::default();
    for mut service in services {
        let existing = swarm.service(&service.spec.name);
        let mut reasons = reasons.remove(&service.spec.name).unwrap_or_default();
        if labels::flag(&service.spec.labels, local_image::LABEL) != Some(true) {
            let container = &mut service.spec.task.container;
            container.registry_auth = logins.header(&container.image).await?;
            // A service with a registry login is always updated. The login that the swarm has stored may have
            // expired, and the API does not return it for comparison.
            if container.registry_auth.is_some() {
                reasons.push("the registry login is renewed".to_string());
            }
            let when = match options.resolve_image {
                ResolveImage::Always if service.is_pulled_once => ResolveImage::Changed,
                when => when,
            };
            resolve_image(&mut service.spec, existing, when, &mut resolved, &mut unresolved).await;
        } else if !options.dry_run {
            manager::require_image(&service.spec.task.container.image).await?;
        }
        if let Some(existing) = existing
            && manager::is_rebuilt(existing).await?
        {
            reasons.push(format!("new build of {}", existing.spec.task.container.image));
        }
        image_volumes::keep(&mut service.spec, swarm, options.dry_run, &mut missing_images).await;
        let has_check = image_has_check(&service.spec, existing).await;
        orders.extend(update_order::choose(&mut service, has_check));
        planned.push((service, existing, reasons));
    }
    if let Some(failures) = unresolved.describe() {
        report.warn(format!("cannot resolve {failures}"));
    }
    missing_images.warn(swarm, report);
    let specs = planned.iter_mut().map(|(service, ..)| &mut service.spec);
    platforms::share(specs.collect(), swarm.platform())?;
    let steps = planned.into_iter().map(|(service, existing, reasons)| {
        let mut step = Step::new(service, existing, reasons);
        if let Some(existing) = existing {
            let tasks = swarm.tasks.iter().filter(|task| task.service_id == existing.id);
            step.rerun_script(existing, &tasks.collect::<Vec<_>>());
        }
        step
    });
    Ok((steps.collect(), orders))
}

/// Whether the service's image defines a health check. The manager may lack the image, as in a dry run. The
/// answer then follows from the deployed service's order, if that service has the same image.
async fn image_has_check(spec: &ServiceSpec, existing: Option<&Service>) -> bool {
    let image = &spec.task.container.image;
    images::has_health_check(image).await.unwrap_or_else(|_| {
        let same = existing.filter(|old| old.spec.task.container.image == *image);
        let update = same.and_then(|old| old.spec.update);
        update.is_some_and(|update| update.order() == UpdateOrder::StartFirst)
    })
}

/// Pins the service's image to a digest. If the registry does not respond, the service keeps its digest.
async fn resolve_image(
    spec: &mut ServiceSpec,
    existing: Option<&Service>,
    when: ResolveImage,
    resolved: &mut BTreeMap<String, Option<Distribution>>,
    failures: &mut Failures,
) {
    let mut kept = spec.clone();
    let is_kept = existing.is_some_and(|existing| image::keep(&mut kept, &existing.spec));
    let container = &spec.task.container;
    let name = container.image.clone();
    let is_resolved = when == ResolveImage::Always || when == ResolveImage::Changed && !is_kept;
    if is_resolved && !resolved.contains_key(&name) {
        say_error!("Resolving {name}");
        let response = manager::distribution(&name, container.registry_auth.as_deref()).await;
        let response = response.map_err(|error| failures.0.insert(name.clone(), format!("{error:#}")));
        resolved.insert(name.clone(), response.ok());
    }
    match resolved.get(&name) {
        Some(Some(distribution)) if is_resolved => image_digest::pin(spec, distribution),
        _ => *spec = kept,
    }
}

/// Stores the project's secrets and configs, and fills in the ids of all referenced secrets and configs in
/// the specs.
async fn store_secrets_and_configs(stack: &Stack, swarm: &Swarm, steps: &mut [Step]) -> anyhow::Result<()> {
    let mut ids = BTreeMap::new();
    for (key @ (kind, name), spec) in &stack.secrets_and_configs {
        let existing = swarm.secret_or_config(*kind, name);
        ids.insert(key, manager::put_secret_or_config(*kind, spec, existing).await?);
    }
    for step in steps {
        let container = &mut step.service.spec.task.container;
        let secrets = container
            .secrets
            .iter_mut()
            .map(|secret| (SecretOrConfigKind::Secret, secret));
        let configs = container
            .configs
            .iter_mut()
            .map(|config| (SecretOrConfigKind::Config, config));
        for (kind, reference) in secrets.chain(configs) {
            let external = swarm
                .secret_or_config(kind, &reference.name)
                .map(|object| &object.id);
            let id = ids.get(&(kind, reference.name.clone())).or(external);
            reference.id = id
                .with_context(|| format!("{} is missing", reference.name))?
                .clone();
        }
    }
    Ok(())
}
