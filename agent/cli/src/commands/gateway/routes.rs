//! `skep gateway ls` shows the services with routes, and mistakes in their labels. `skep gateway test` shows
//! how a request would be handled. `skep gateway middleware` manages the middlewares that all services share.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use http::header::HOST;
use http::{HeaderMap, HeaderValue, Method, Uri};
use serde_json::{Value, json};
use skep_client::docker_api::Service;
use skep_client::output::{Format, Output, print_json};
use skep_host::say;
use skep_model::api::gateway::{ExposedServiceInfo, GatewayInfo, HostInfo};
use skep_orchestrator::gateway::STRICT_LABEL;
use skep_routing::feed::{Backend, ExposedService, Feed, Host, Hosts};
use skep_routing::label_problem::Severity;
use skep_routing::middleware_chain::Step;
use skep_routing::middlewares;
use skep_routing::request::Request;
use skep_routing::route_status::Report;
use skep_routing::settings::Settings;
use skep_routing::table::{RouteDecision, Router, Table};

use super::service::{find_service, update};
use super::strictness::is_strict_by_default;
use crate::commands::json;
use crate::commands::tables::table;

/// Prefix of the gateway service's labels that define shared middlewares.
const MIDDLEWARE_PREFIX: &str = "skep.http.middlewares.";

#[derive(Debug, Args)]
pub struct TestOptions {
    /// Such as https://shop.example.com/cart
    #[expect(rustdoc::bare_urls, reason = "the comment is the help text")]
    url: Uri,
    #[arg(long, default_value = "GET")]
    method: Method,
    /// Address that the request comes from
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    from: IpAddr,
}

#[derive(Debug, Subcommand)]
pub enum MiddlewareCommand {
    /// Define a middleware, or replace it. Its options are those of Traefik's labels
    Set {
        name: String,
        /// E.g. basicauth.users='admin:$apr1$...' or forwardauth.address=http://auth:4181
        #[arg(required = true, value_name = "OPTION=VALUE")]
        options: Vec<String>,
    },
    /// List the middlewares
    Ls(Output),
    /// Remove a middleware. Routers that use it return 503 from then on
    Rm { name: String },
}

pub struct GatewayConfig {
    pub is_on: bool,
    /// The spec that the gateway's service had when it was switched off.
    pub saved_spec: Option<Value>,
    pub feed: Feed,
}

impl GatewayConfig {
    /// Replaces the settings with those of a new gateway.
    pub async fn reset(&mut self) -> anyhow::Result<()> {
        let services: Vec<Service> = skep_client::get("/services?status=true").await?;
        let is_strict = is_strict_by_default(&services);
        self.saved_spec = None;
        self.feed.settings = [(STRICT_LABEL.to_string(), is_strict.to_string())].into();
        Ok(())
    }
}

/// Fetches the gateway's configuration. If the gateway is off, the result has the settings that
/// `skep gateway on` would use.
pub async fn fetch_config() -> anyhow::Result<GatewayConfig> {
    let info: GatewayInfo<Value> = skep_client::get("/skep/gateway").await?;
    let mut config = GatewayConfig {
        is_on: info.is_on,
        saved_spec: info.saved_spec,
        feed: Feed {
            settings: info.settings,
            hosts: feed_hosts(info.hosts),
            services: info.services.into_iter().map(feed_service).collect(),
            ..Feed::default()
        },
    };
    if !config.is_on && config.saved_spec.is_none() {
        config.reset().await?;
    }
    Ok(config)
}

fn feed_service(service: ExposedServiceInfo) -> ExposedService {
    let tasks = service.tasks.into_iter().map(|task| Backend {
        task_id: task.task_id.into(),
        address: task.address,
    });
    ExposedService {
        id: service.id.into(),
        name: service.name,
        stack: service.stack,
        labels: service.labels,
        hosts: feed_hosts(service.hosts),
        bound_middlewares: service.bound_middlewares,
        bound_load_balancers: service.bound_load_balancers,
        tasks: tasks.collect(),
        vip: None,
        error: service.error,
    }
}

fn feed_hosts(hosts: BTreeMap<String, HostInfo>) -> Hosts {
    let host = |info: HostInfo| Host {
        display_names: info.display_names,
        addresses: Vec::new(),
        error: info.error,
    };
    hosts.into_iter().map(|(name, info)| (name, host(info))).collect()
}

pub async fn list(output: &Output) -> anyhow::Result<()> {
    let config = fetch_config().await?;
    let report = Table::new(&config.feed, None).report();
    match output.format {
        Format::Json => print_json(&json::Routes {
            on: config.is_on,
            routers: json::list(&report.routers),
            problems: json::list(&report.problems),
        })?,
        Format::Table => {
            if !config.is_on {
                say!("the gateway is off: 'skep gateway on' would serve this\n");
            }
            say!("{}", format_routes(&report));
        }
    }
    Ok(())
}

pub fn format_routes(report: &Report) -> String {
    if report.routers.is_empty() && report.problems.is_empty() {
        return "no service has a route: see docs/guides/https.md".to_string();
    }
    let mut rows = table(&["SERVICE", "ROUTER", "RULE", "PORTS", "MIDDLEWARES", "STATE"]);
    for router in &report.routers {
        let ports = router.ports.join(", ");
        let middlewares = router.middlewares.join(", ");
        rows.add_row([
            router.service.as_str(),
            &router.name,
            &router.rule,
            &ports,
            &middlewares,
            &router.state.to_string(),
        ]);
    }
    let problems = report
        .problems
        .iter()
        .filter(|problem| problem.severity != Severity::Note);
    let problems = problems.map(|problem| {
        let severity = match problem.severity {
            Severity::Error => "error",
            Severity::Warning | Severity::Note => "warning",
        };
        let service = match problem.service.as_str() {
            "" => "the gateway",
            service => service,
        };
        let instead = problem
            .suggestions
            .iter()
            .map(|line| format!("\n    write: {line}"));
        let instead: String = instead.collect();
        format!(
            "\n{severity}: {service}, {}: {}{instead}",
            problem.label, problem.text
        )
    });
    let problems: String = problems.collect();
    match problems.is_empty() {
        true => rows.to_string(),
        false => format!("{rows}\n{problems}"),
    }
}

/// Prints how a request would be routed.
pub async fn test(options: &TestOptions) -> anyhow::Result<()> {
    let config = fetch_config().await?;
    let table = Table::new(&config.feed, None);
    if !config.is_on {
        say!("the gateway is off: this is what it would do");
    }
    let host = options
        .url
        .host()
        .context("the URL has no host")?
        .to_ascii_lowercase();
    let path = options.url.path_and_query().context("the URL has no path")?;
    let mut headers = HeaderMap::new();
    headers.insert(HOST, HeaderValue::from_str(&host)?);
    let request = Request {
        method: &options.method,
        host: &host,
        path_and_query: path,
        headers: &headers,
        client: options.from,
        is_tls: options.url.scheme_str() == Some("https"),
    };
    match table.find(&request) {
        RouteDecision::NotFound => bail!("404: no router has this address ('skep gateway ls' shows all)"),
        RouteDecision::RedirectToHttps(uri) => say!("redirect to {uri}"),
        RouteDecision::Router(router) => explain(router, &request),
    }
    Ok(())
}

fn explain(router: &Router, request: &Request<'_>) {
    say!("router      {}", router.name);
    say!("service     {}", router.target.service);
    if let Some(reason) = &router.closed {
        say!("response    503: {reason}");
        return;
    }
    match router.chain.start().next(request, Duration::ZERO) {
        Step::Reply(reply) => {
            say!("response    {} by a middleware", reply.status);
            for (name, value) in &reply.headers {
                say!(
                    "            {name}: {}",
                    String::from_utf8_lossy(value.as_bytes())
                );
            }
        }
        Step::Subrequest(subrequest) => match &subrequest.host {
            Some(host) => say!("subrequest  {} ({})", subrequest.uri, host.display_names),
            None => say!("subrequest  {}", subrequest.uri),
        },
        Step::Forward(changes) => {
            if let Some(path) = &changes.path_and_query {
                say!("path        {path}");
            }
            let tasks = &router.target.backends;
            if tasks.is_empty() {
                say!("response    503: no task of the service runs");
            }
            for task in tasks {
                say!(
                    "task        {} at {}:{}",
                    task.task_id,
                    task.address,
                    router.target.port
                );
            }
        }
    }
}

pub async fn middleware(command: &MiddlewareCommand) -> anyhow::Result<()> {
    let service = find_service().await?;
    let mut labels: BTreeMap<String, String> = match &service {
        Some(service) => serde_json::from_value(service["Spec"]["Labels"].clone()).unwrap_or_default(),
        None => fetch_config().await?.feed.settings,
    };
    let belongs_to = |key: &str, name: &str| {
        let rest = key
            .strip_prefix(MIDDLEWARE_PREFIX)
            .and_then(|rest| rest.strip_prefix(name));
        rest.is_some_and(|rest| rest.starts_with('.'))
    };
    match command {
        MiddlewareCommand::Ls(output) => return print(&labels, output.format),
        MiddlewareCommand::Rm { name } => {
            let count = labels.len();
            labels.retain(|key, _| !belongs_to(key, name));
            if labels.len() == count {
                bail!("there is no middleware {name}");
            }
        }
        MiddlewareCommand::Set { name, options } => {
            labels.retain(|key, _| !belongs_to(key, name));
            for option in options {
                let (key, value) = option
                    .split_once('=')
                    .with_context(|| format!("{option}: expected OPTION=VALUE"))?;
                check_users(key, value)?;
                labels.insert(format!("{MIDDLEWARE_PREFIX}{name}.{key}"), value.to_string());
            }
            let feed = Feed {
                settings: labels.clone(),
                ..Feed::default()
            };
            let report = Table::new(&feed, None).report();
            let prefix = format!("{MIDDLEWARE_PREFIX}{name}.");
            let mut problems = report.problems.iter();
            let invalid = problems.find(|p| p.severity == Severity::Error && p.label.starts_with(&prefix));
            if let Some(invalid) = invalid {
                bail!("{}: {}", invalid.label, invalid.text);
            }
        }
    }
    let service = service.context("the gateway is off: switch it on first, by 'skep gateway on'")?;
    let mut spec = service["Spec"].clone();
    spec["Labels"] = json!(labels);
    update(&service, &spec).await
}

/// Validates the password hashes in the option `basicauth.users`. The routing table would check them only
/// later, when a router uses the middleware.
fn check_users(key: &str, value: &str) -> anyhow::Result<()> {
    const USERS: &str = "basicauth.users";
    if key.eq_ignore_ascii_case(USERS) {
        let fields = BTreeMap::from([(USERS.to_string(), value.to_string())]);
        let (settings, _) = Settings::read(&BTreeMap::new());
        middlewares::build(&fields, &settings)?;
    }
    Ok(())
}

fn print(labels: &BTreeMap<String, String>, format: Format) -> anyhow::Result<()> {
    let shared = labels.iter().filter_map(|(key, value)| {
        let (name, option) = key.strip_prefix(MIDDLEWARE_PREFIX)?.split_once('.')?;
        Some((name, option, value.as_str()))
    });
    match format {
        Format::Json => {
            let mut all: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
            for (name, option, value) in shared {
                all.entry(name.into())
                    .or_default()
                    .insert(option.into(), value.into());
            }
            print_json(&json::Middlewares(all))?;
        }
        Format::Table => {
            let mut rows = table(&["MIDDLEWARE", "OPTION", "VALUE"]);
            for (name, option, value) in shared {
                rows.add_row([name, option, value]);
            }
            say!("{rows}");
        }
    }
    Ok(())
}
