//! `skep gateway on` and `off`. Defines the gateway's service: its ports, drain time and container
//! restrictions. Also sets how long `on` waits. The gateway's settings are labels of that service
//! (`skep.gateway.*`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::{Args, Subcommand};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use skep_client::docker_api::{Node, Task};
use skep_client::json_accessors::text;
use skep_client::output::Output;
use skep_host::{say, say_error};
use skep_model::gateway::{HTTP_PORT, HTTPS_PORT, IMAGE, NAME, PROGRAM};
use skep_model::{Availability, NodeId, TaskState};
use skep_orchestrator::gateway::STRICT_LABEL;
use skep_routing::feed::Labels;
use tokio::time::{Instant, sleep};

use certificate::CertificateCommand;
use dns_challenge::DnsChallengeCommand;
use preview::CONSTRAINT;
use routes::{MiddlewareCommand, TestOptions};
use service::{fetch_tasks, find_service, mark_up_to_date, update};

mod certificate;
mod dns_challenge;
mod preview;
mod routes;
mod service;
mod stats;
mod status;
mod strictness;

const EMAIL_LABEL: &str = "skep.gateway.email";
const ACME_LABEL: &str = "skep.gateway.acme";
const WILDCARDS_LABEL: &str = "skep.gateway.wildcards";
/// How long a replaced gateway may keep serving its open connections.
const DRAIN_TIMEOUT: &str = "10m";
/// The gateway's user and group, which nothing else uses.
const USER: &str = "65532:65532";
/// How long `skep gateway on` waits for the next gateway task to run. The timeout restarts whenever another
/// task runs, because an update replaces one gateway at a time.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum GatewayCommand {
    /// Route HTTP and HTTPS on every node, configured by service labels; or change the settings
    On(OnOptions),
    /// Switch the gateway off. Its settings and middlewares are kept
    Off,
    /// Show whether the gateway is on, its ports, and how many of its tasks run
    Status(Output),
    /// Show the routes to services, and errors in their labels
    Ls(Output),
    /// Show the request rate, latency and error rate of this node's gateway
    Stats(Output),
    /// Show how a request would be routed
    Test(TestOptions),
    /// Define middlewares that any service can use in its labels
    Middleware {
        #[command(subcommand)]
        command: MiddlewareCommand,
    },
    /// Certificates of the gateway: your own, and those that it orders
    Certificate {
        #[command(subcommand)]
        command: CertificateCommand,
    },
    /// Validate certificates through DNS, for wildcards and for hosts that the internet cannot reach
    DnsChallenge {
        #[command(subcommand)]
        command: DnsChallengeCommand,
    },
}

/// The options of `skep gateway on`. Omitted options keep their current values.
#[derive(Debug, Args)]
pub struct OnOptions {
    /// Port for HTTP [default: 80]
    #[arg(long, value_name = "PORT")]
    http: Option<u16>,
    /// Port for HTTPS [default: 443]
    #[arg(long, value_name = "PORT")]
    https: Option<u16>,
    /// Placement constraint that a node must meet to run a gateway, e.g. node.labels.edge==yes; may be
    /// repeated
    #[arg(long, value_name = "CONSTRAINT")]
    nodes: Vec<String>,
    /// Order certificates, with this contact address in the account
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Where certificates are ordered: true (Let's Encrypt), staging, false, or the address of a server's
    /// directory
    #[arg(long, value_name = "SERVER")]
    acme: Option<String>,
    /// Also order this wildcard certificate, e.g. '*.example.com', for the hosts of all stacks; may be
    /// repeated
    #[arg(long, value_name = "NAME")]
    wildcard: Vec<String>,
    /// Serve only services whose label traefik.constraint-label has this value
    #[arg(long, value_name = "VALUE")]
    constraint: Option<String>,
    /// Serve only services with the label traefik.enable=true or skep.http.*. With --strict=false, a
    /// label that names a router is enough. A new gateway follows Traefik's exposedByDefault
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    strict: Option<bool>,
    /// Discard the settings and middlewares from before 'skep gateway off'
    #[arg(long)]
    reset: bool,
    /// Change nothing, and show what would be served
    #[arg(long)]
    dry_run: bool,
    /// Another setting, e.g. access-log=json; may be repeated. docs/reference/gateway-labels.md lists them
    #[arg(long = "set", value_name = "NAME=VALUE")]
    settings: Vec<String>,
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: GatewayCommand) -> anyhow::Result<()> {
    match command {
        GatewayCommand::On(options) => on(&options).await,
        GatewayCommand::Off => off().await,
        GatewayCommand::Status(output) => status::show(&output).await,
        GatewayCommand::Ls(output) => routes::list(&output).await,
        GatewayCommand::Stats(output) => stats::show(&output).await,
        GatewayCommand::Test(request) => routes::test(&request).await,
        GatewayCommand::Middleware { command } => routes::middleware(&command).await,
        GatewayCommand::Certificate { command } => certificate::run(command).await,
        GatewayCommand::DnsChallenge { command } => dns_challenge::run(command).await,
    }
}

async fn on(options: &OnOptions) -> anyhow::Result<()> {
    let mut settings = parse_settings(&options.settings)?;
    let given = [
        (CONSTRAINT, &options.constraint),
        (EMAIL_LABEL, &options.email),
        (ACME_LABEL, &options.acme),
        (STRICT_LABEL, &options.strict.map(|strict| strict.to_string())),
    ];
    let given = given.into_iter();
    settings.extend(given.filter_map(|(name, value)| Some((name.to_string(), value.clone()?))));
    let mut config = routes::fetch_config().await?;
    if options.reset {
        ensure!(
            !config.is_on,
            "--reset needs a gateway that is off: run 'skep gateway off' first"
        );
        config.reset().await?;
    }
    let saved = config.saved_spec.take();
    add_wildcards(&mut settings, &config.feed.settings, &options.wildcard);
    preview::complete_settings(&mut settings, &config)?;
    preview::check_constraint(&settings, &config)?;
    let (before, after) = preview::reports(config, &settings);
    if options.dry_run {
        say!("{}", routes::format_routes(&after));
        let is_strict = settings.get(STRICT_LABEL).is_some_and(|value| value == "true");
        let left_out = preview::left_out(&after).filter(|_| is_strict);
        for warning in preview::warnings(&after).into_iter().chain(left_out) {
            say!("\n{warning}");
        }
        return Ok(());
    }
    let existing = find_service().await?;
    let is_restored = saved.is_some();
    let current = existing.as_ref().map(|service| service["Spec"].clone());
    let spec = current.or(saved).unwrap_or_else(default_spec);
    if options.email.is_some() && !spec["Labels"][ACME_LABEL].is_string() {
        settings
            .entry(ACME_LABEL.to_string())
            .or_insert("true".to_string());
    }
    let spec = apply_options(spec, options, &settings);
    let is_acme_off = matches!(spec["Labels"][ACME_LABEL].as_str(), None | Some("" | "false"));
    ensure!(
        options.wildcard.is_empty() || !is_acme_off,
        "--wildcard needs an ACME server: add --acme true"
    );
    dns_challenge::check_wildcards(&options.wildcard).await?;
    match &existing {
        Some(service) => update(service, &spec).await?,
        None => match skep_client::post::<IgnoredAny>("/services/create", &spec).await {
            Err(error) if is_restored => {
                return Err(
                    error.context("start the gateway with its saved settings (--reset discards them)")
                );
            }
            created => created.map(drop)?,
        },
    }
    if let Some(warning) = preview::newly_exposed(&before, &after) {
        say_error!("{warning}");
    }
    let is_new_and_strict = existing.is_none() && spec["Labels"][STRICT_LABEL] == "true";
    if let Some(warning) = preview::left_out(&after).filter(|_| is_new_and_strict) {
        say_error!("{warning}");
    }
    wait_until_running().await
}

/// Adds the wildcard names in `added` to the wildcard list in `settings`. If `settings` has no such list,
/// starts from the list in the gateway's `current` labels.
fn add_wildcards(settings: &mut Labels, current: &Labels, added: &[String]) {
    if added.is_empty() {
        return;
    }
    let list = settings.get(WILDCARDS_LABEL).or(current.get(WILDCARDS_LABEL));
    let names = list.into_iter().chain(added).flat_map(|list| list.split(','));
    let names: BTreeSet<&str> = names.map(str::trim).filter(|name| !name.is_empty()).collect();
    let list = Vec::from_iter(names).join(",");
    settings.insert(WILDCARDS_LABEL.to_string(), list);
}

fn parse_settings(arguments: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let parse = |argument: &String| match argument.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((format!("skep.gateway.{name}"), value.to_string())),
        _ => bail!("--set {argument}: expected NAME=VALUE"),
    };
    arguments.iter().map(parse).collect()
}

/// The default spec of the gateway's service.
fn default_spec() -> Value {
    let port = |target: u16, published: u16| json!({"Protocol": "tcp", "TargetPort": target, "PublishedPort": published, "PublishMode": "ingress"});
    json!({
        "Name": NAME,
        "Labels": {"skep.drain": DRAIN_TIMEOUT},
        "Mode": {"Global": {}},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": IMAGE,
                "Command": [PROGRAM, "run"],
                "User": USER,
                "ReadOnly": true,
                "CapabilityDrop": ["ALL"],
                "Privileges": {"NoNewPrivileges": true},
            },
            "RestartPolicy": {"Condition": "any", "Delay": 1_000_000_000},
            "Placement": {},
        },
        "UpdateConfig": {"Order": "start-first", "Parallelism": 1},
        "EndpointSpec": {"Ports": [port(HTTP_PORT, 80), port(HTTPS_PORT, 443)]},
    })
}

fn apply_options(mut spec: Value, options: &OnOptions, settings: &BTreeMap<String, String>) -> Value {
    for port in spec["EndpointSpec"]["Ports"].as_array_mut().into_iter().flatten() {
        let published = match port["TargetPort"].as_u64() {
            Some(target) if target == u64::from(HTTP_PORT) => options.http,
            Some(target) if target == u64::from(HTTPS_PORT) => options.https,
            _ => None,
        };
        if let Some(published) = published {
            port["PublishedPort"] = json!(published);
        }
    }
    if let Some(https) = options.https {
        spec["Labels"]["skep.gateway.https-port"] = json!(https.to_string());
    }
    if !options.nodes.is_empty() {
        spec["TaskTemplate"]["Placement"]["Constraints"] = json!(options.nodes);
    }
    for (name, value) in settings {
        spec["Labels"][name] = json!(value);
    }
    spec
}

/// Counts the gateways that run with the current spec. On a paused node, a gateway with an older spec counts
/// too, because updates skip paused nodes.
fn count_running(tasks: &[Task], paused: &BTreeSet<NodeId>) -> usize {
    let running = tasks
        .iter()
        .filter(|task| task.status.state == TaskState::Running);
    running
        .filter(|task| task.is_up_to_date || paused.contains(&task.node_id))
        .count()
}

/// Waits until a gateway with the current spec runs on every node that should have one.
async fn wait_until_running() -> anyhow::Result<()> {
    let mut nodes: Vec<Node> = skep_client::get("/nodes").await?;
    nodes.retain(|node| node.spec.availability() == Availability::Pause);
    let paused: BTreeSet<NodeId> = nodes.into_iter().map(|node| node.id).collect();
    let mut progressed_at = Instant::now();
    let mut max_running = 0;
    let mut printed = BTreeSet::new();
    loop {
        let mut tasks = fetch_tasks().await?;
        mark_up_to_date(&mut tasks).await?;
        let running = count_running(&tasks, &paused);
        if running > max_running {
            max_running = running;
            progressed_at = Instant::now();
        }
        let errors = tasks.iter().map(|task| task.status.err.clone());
        let errors = errors.filter(|error| !error.is_empty());
        let progress = (running > 0).then(|| format!("{running} of {} gateways run", tasks.len()));
        for line in errors.chain(progress) {
            if printed.insert(line.clone()) {
                say_error!("{line}");
            }
        }
        if running > 0 && running == tasks.len() {
            return Ok(());
        }
        if progressed_at.elapsed() > START_TIMEOUT {
            let seconds = START_TIMEOUT.as_secs();
            bail!("no further gateway started in {seconds} s: 'docker service ps {NAME}' shows details");
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn off() -> anyhow::Result<()> {
    let Some(service) = find_service().await? else {
        say!("the gateway is off already");
        return Ok(());
    };
    skep_client::delete::<IgnoredAny>(&format!("/services/{}", text(&service["ID"]))).await?;
    say!("the gateway is off; its settings and middlewares are kept");
    Ok(())
}

#[cfg(test)]
mod tests {
    use skep_client::json_accessors::list;

    use super::*;
    use crate::commands::from_json;

    fn options() -> OnOptions {
        OnOptions {
            http: Some(8080),
            https: None,
            nodes: vec!["node.labels.edge==yes".into()],
            email: None,
            acme: None,
            wildcard: Vec::new(),
            constraint: None,
            strict: None,
            reset: false,
            dry_run: false,
            settings: Vec::new(),
        }
    }

    #[test]
    fn omitted_options_keep_their_values() {
        let first = apply_options(
            default_spec(),
            &options(),
            &parse_settings(&["access-log=json".into()]).unwrap(),
        );
        let none = OnOptions {
            http: None,
            https: Some(8443),
            nodes: Vec::new(),
            email: None,
            acme: None,
            wildcard: Vec::new(),
            constraint: None,
            strict: None,
            reset: false,
            dry_run: false,
            settings: Vec::new(),
        };
        let second = apply_options(first, &none, &BTreeMap::new());
        let ports = list(&second["EndpointSpec"]["Ports"]).iter();
        let ports: Vec<u64> = ports.filter_map(|port| port["PublishedPort"].as_u64()).collect();
        assert_eq!(ports, [8080, 8443]);
        assert_eq!(second["Labels"]["skep.gateway.access-log"], "json");
        assert_eq!(second["Labels"]["skep.gateway.https-port"], "8443");
        assert_eq!(
            second["TaskTemplate"]["Placement"]["Constraints"],
            json!(["node.labels.edge==yes"])
        );
    }

    #[test]
    fn outdated_gateways_count_only_on_paused_nodes() {
        let mut tasks: Vec<Task> = from_json(json!([
            {"NodeID": "a", "Status": {"State": "running"}},
            {"NodeID": "b", "Status": {"State": "running"}},
            {"NodeID": "b", "Status": {"State": "starting"}},
        ]));
        tasks[2].is_up_to_date = true;
        assert_eq!(count_running(&tasks, &BTreeSet::new()), 0);

        let paused = BTreeSet::from([tasks[0].node_id.clone()]);
        assert_eq!(count_running(&tasks, &paused), 1);

        tasks[2].status.state = TaskState::Running;
        assert_eq!(count_running(&tasks, &paused), 2);
    }

    #[test]
    fn a_new_wildcard_keeps_the_others() {
        let current = parse_settings(&["wildcards=*.a.x, *.b.x".into()]).unwrap();
        let mut settings = Labels::new();
        add_wildcards(&mut settings, &current, &["*.c.x".into(), "*.a.x".into()]);
        assert_eq!(settings[WILDCARDS_LABEL], "*.a.x,*.b.x,*.c.x");
    }

    #[test]
    fn a_setting_has_a_name_and_a_value() {
        assert!(parse_settings(&["=x".into()]).is_err());
        assert!(parse_settings(&["redirect".into()]).is_err());
    }
}
