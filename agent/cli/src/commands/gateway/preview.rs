//! Runs the checks of `skep gateway on` before anything changes, and previews the routes that the new
//! settings would produce.

use std::collections::BTreeSet;

use anyhow::bail;
use skep_orchestrator::gateway::STRICT_LABEL;
use skep_routing::feed::Labels;
use skep_routing::route_status::{Report, RouterRow};
use skep_routing::settings::Settings;
use skep_routing::table::Table;

use super::routes::GatewayConfig;

pub const CONSTRAINT: &str = "skep.gateway.constraint";

/// Validates the user's settings, and adds the defaults of a new gateway.
///
/// # Errors
/// A setting is unknown or invalid.
pub fn complete_settings(settings: &mut Labels, config: &GatewayConfig) -> anyhow::Result<()> {
    let (_, problems) = Settings::read(settings);
    if let Some(problem) = problems.first() {
        bail!("{}: {}", problem.label, problem.text);
    }
    if let Some(default) = config.feed.settings.get(STRICT_LABEL).filter(|_| !config.is_on) {
        settings
            .entry(STRICT_LABEL.to_string())
            .or_insert(default.clone());
    }
    Ok(())
}

/// Checks that a constraint is set if one is needed. Swarms with several Traefik instances use a label to
/// select the instance that serves a service. Without a constraint, the gateway would serve the services of
/// all instances, and could expose a private service.
///
/// # Errors
/// Services have different values of `traefik.constraint-label`, and no constraint is set.
pub fn check_constraint(settings: &Labels, config: &GatewayConfig) -> anyhow::Result<()> {
    let is_chosen = |labels: &Labels| labels.contains_key(CONSTRAINT);
    let services = config.feed.services.iter();
    let labels = services.filter_map(|service| service.labels.get("traefik.constraint-label"));
    let values: BTreeSet<&str> = labels.map(String::as_str).collect();
    if values.len() > 1 && !is_chosen(settings) && !is_chosen(&config.feed.settings) {
        let values = Vec::from_iter(values).join(", ");
        bail!(
            "services have different values of traefik.constraint-label ({values}): select one with --constraint"
        );
    }
    Ok(())
}

/// Returns two reports on the gateway's routes: the current routes, and the routes that `settings` would
/// produce.
pub fn reports(mut config: GatewayConfig, settings: &Labels) -> (Report, Report) {
    let current = config.is_on.then(|| Table::new(&config.feed, None));
    config.feed.settings.extend(settings.clone());
    let after = Table::new(&config.feed, current.as_ref()).report();
    (current.map(|table| table.report()).unwrap_or_default(), after)
}

/// Returns warnings about routes that may behave differently than under Traefik, because they may have
/// depended on Traefik's static configuration.
pub fn warnings(report: &Report) -> Vec<String> {
    let is_plain = |row: &&RouterRow| row.is_served() && row.entry_points.is_empty() && !row.tls;
    let plain: BTreeSet<&str> = report
        .routers
        .iter()
        .filter(is_plain)
        .map(|row| row.name.as_str())
        .collect();
    let plain = (!plain.is_empty()).then(|| {
        format!(
            "These routers serve only HTTP, because they have neither `entrypoints` nor `tls`: {}\n\
             If Traefik's own settings gave them HTTPS, add the label traefik.http.routers.NAME.tls=true.",
            Vec::from_iter(plain).join(", ")
        )
    });
    plain
        .into_iter()
        .chain(newly_exposed(&Report::default(), report))
        .collect()
}

/// Names the services that become public without `traefik.enable=true`.
pub fn newly_exposed(before: &Report, after: &Report) -> Option<String> {
    let before = implicitly_exposed(before);
    let after = implicitly_exposed(after);
    let new: Vec<&str> = after.difference(&before).copied().collect();
    (!new.is_empty()).then(|| {
        format!(
            "These services have no label traefik.enable, and are public because their labels name a router: {}\n\
             The label traefik.enable=false closes one of them, and 'skep gateway on --strict' closes all.",
            new.join(", ")
        )
    })
}

/// Names the routers that a strict gateway does not serve, because their service lacks `traefik.enable=true`.
pub fn left_out(report: &Report) -> Option<String> {
    let rows = report.routers.iter().filter(|row| row.implied);
    let names = Vec::from_iter(rows.map(|row| format!("{} (service {})", row.name, row.service)));
    (!names.is_empty()).then(|| {
        format!(
            "The gateway is strict, and leaves out these routers: {}\n\
             The label traefik.enable=true makes a service public, and 'skep gateway on --strict=false' all of them.",
            names.join(", ")
        )
    })
}

fn implicitly_exposed(report: &Report) -> BTreeSet<&str> {
    let rows = report.routers.iter().filter(|row| row.implied && row.is_served());
    rows.map(|row| row.service.as_str()).collect()
}
