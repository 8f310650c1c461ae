//! `skep flows`: shows who talks to whom and which packets are dropped, as a table or line by line
//! (`--follow`). `control/model/src/flow.rs` defines a flow.

mod history;
mod suggest;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use serde_json::Value;
use skep_client::output::Format;
use skep_client::{escape, follow};
use skep_ebpf_loader::DropReason;
use skep_host::{say, say_error, terminal};
use skep_model::api::status::Status;
use skep_model::{FLOW_RETENTION, Flow, FlowEnd, FlowHistory, Role};
use tokio::time::{Instant, timeout_at};

use self::suggest::Suggestions;
use self::suggest::swarm::Swarm;
use super::json;
use super::service_lookup::with_suggestion;
use super::tables::table;

/// How long flows are collected without `--follow`.
const SAMPLE_DURATION: Duration = Duration::from_secs(5);
/// How long flows are collected with `--suggest`.
const SUGGEST_DURATION: Duration = Duration::from_secs(60);
const FORWARDED: &str = "forwarded";

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Stream connections as their packets arrive, until interrupted
    #[arg(short, long)]
    follow: bool,
    /// Print the labels for network rules that allow the observed connections
    #[arg(long, conflicts_with_all = ["follow", "node", "verdict", "format"])]
    suggest: bool,
    /// How long to observe, such as 10m [default: 5s, or 1m with --suggest]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration, conflicts_with = "follow")]
    duration: Option<Duration>,
    /// Read the recorded history instead of observing, such as 24h or at most 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with_all = ["follow", "duration"])]
    since: Option<Duration>,
    /// Show only traffic to or from this service
    #[arg(long)]
    service: Option<String>,
    /// Show only traffic to or from this node's containers, and traffic that this node observed
    #[arg(long)]
    node: Option<String>,
    /// Show only traffic with this verdict. 'refused' means that nothing listens on the port. 'audited'
    /// means that a rule in audit mode would drop the traffic
    #[arg(long, value_enum)]
    verdict: Option<Verdict>,
    /// json: one connection on each line
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Verdict {
    Forwarded,
    Dropped,
    Refused,
    Audited,
}

pub(super) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let nanos = skep_model::duration::parse(text).and_then(|nanos| u64::try_from(nanos).ok());
    let nanos = nanos
        .filter(|nanos| *nanos > 0)
        .ok_or("expected a duration such as 30s or 10m")?;
    Ok(Duration::from_nanos(nanos))
}

impl Verdict {
    fn from_flow(flow: &Flow) -> Self {
        match flow.dropped.as_str() {
            "" if flow.refused => Self::Refused,
            "" if !flow.rule.is_empty() => Self::Audited,
            "" => Self::Forwarded,
            _ => Self::Dropped,
        }
    }
}

impl Options {
    /// Replaces the ids in `--service` and `--node` with names, because flows contain only names.
    async fn resolve_names(
        &mut self,
        get: impl AsyncFn(String) -> anyhow::Result<Value>,
    ) -> anyhow::Result<()> {
        let filters = [
            (&mut self.service, "services", "/Spec/Name"),
            (&mut self.node, "nodes", "/Description/Hostname"),
        ];
        for (filter, kind, pointer) in filters {
            let Some(reference) = filter else { continue };
            let object = get(format!("/{kind}/{}", escape(reference))).await?;
            if let Some(name) = object.pointer(pointer).and_then(Value::as_str) {
                *reference = name.to_string();
            }
        }
        Ok(())
    }

    fn matches(&self, flow: &Flow) -> bool {
        let ends = [&flow.from, &flow.to];
        let service = |name: &String| ends.iter().any(|end| end.service == *name);
        let node = |name: &String| flow.node == *name || ends.iter().any(|end| end.node == *name);
        self.service.as_ref().is_none_or(service)
            && self.node.as_ref().is_none_or(node)
            && self
                .verdict
                .is_none_or(|verdict| verdict == Verdict::from_flow(flow))
    }
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request, or if there is no such service or node.
pub async fn run(mut options: Options) -> anyhow::Result<()> {
    let swarm = match options.suggest {
        true => Swarm::fetch().await?,
        false => Swarm::default(),
    };
    let path = stream_path(&mut options).await?;
    if let Some(age) = options.since {
        return print_history(&options, &swarm, history::fetch(path, age).await?);
    }
    let mut suggestions = Suggestions::default();
    if options.suggest {
        let age = Duration::from_nanos(FLOW_RETENTION.unsigned_abs());
        suggestions.learn_names(history::fetch(path, age).await?.flows);
    }
    let mut lines = follow(path).await?;
    let default = if options.suggest {
        SUGGEST_DURATION
    } else {
        SAMPLE_DURATION
    };
    let duration = options.duration.unwrap_or(default);
    if !options.follow && options.format == Format::Table {
        say_error!("observing connections for {} seconds", duration.as_secs());
    }
    let deadline = Instant::now() + duration;
    let mut totals = FlowTotals::default();
    loop {
        let line = match options.follow {
            true => lines.next().await?,
            false => match timeout_at(deadline, lines.next()).await {
                Ok(line) => line?,
                Err(_) => break,
            },
        };
        let Some(line) = line else { break };
        let flow: Flow = serde_json::from_slice(&line)?;
        if !options.matches(&flow) {
            continue;
        }
        match (options.format, options.follow) {
            _ if options.suggest => suggestions.add(&flow),
            (Format::Json, _) => print_json_line(&flow)?,
            (Format::Table, true) => terminal::stream_line(&format_flow(&flow)),
            (Format::Table, false) => totals.add(flow),
        }
    }
    if options.suggest {
        say!("{}", suggestions.format(options.service.as_deref(), &swarm));
    } else if options.format == Format::Table && !options.follow {
        say!("{}", totals.table());
    }
    Ok(())
}

fn print_json_line(flow: &Flow) -> anyhow::Result<()> {
    terminal::stream_line(&serde_json::to_string(&json::Flow::from(flow))?);
    Ok(())
}

fn print_history(options: &Options, swarm: &Swarm, recorded: FlowHistory) -> anyhow::Result<()> {
    let mut flows = recorded.flows;
    flows.retain(|flow| options.matches(flow));
    if options.suggest {
        let mut suggestions = Suggestions::default();
        suggestions.exclude(recorded.unobserved_services);
        for flow in &flows {
            suggestions.add(flow);
        }
        say!("{}", suggestions.format(options.service.as_deref(), swarm));
    } else if options.format == Format::Json {
        for flow in &flows {
            print_json_line(flow)?;
        }
    } else {
        say!("{}", history::format(&flows, verdict_text));
    }
    Ok(())
}

/// Returns the path of the flow stream. On a manager it covers all nodes, and on a worker only this node.
async fn stream_path(options: &mut Options) -> anyhow::Result<&'static str> {
    let status: Status = skep_client::get("/skep/status").await?;
    if status
        .swarm
        .member()
        .is_none_or(|member| member.role != Role::Manager)
    {
        say_error!("this node is not a manager: only its own packets are shown");
        return Ok("/skep/node/flows");
    }
    let get = async |path: String| skep_client::get::<Value>(&path).await;
    let resolved = options.resolve_names(get).await;
    match &options.service {
        Some(service) => with_suggestion(service, resolved).await?,
        None => resolved?,
    }
    Ok("/skep/flows")
}

/// The display name of a flow's endpoint: its task, service, DNS name or address.
fn endpoint_name(end: &FlowEnd, with_port: bool) -> String {
    // The destination of a DNS query has no address.
    if end.address.is_empty() && !end.name.is_empty() {
        return end.name.clone();
    }
    let name = [&end.task, &end.service, &end.name, &end.address]
        .into_iter()
        .find(|name| !name.is_empty());
    let name = name.map_or("?", String::as_str);
    let node = match end.node.as_str() {
        "" => String::new(),
        node => format!(" ({node})"),
    };
    match with_port && end.port != 0 {
        true if name.contains(':') => format!("[{name}]:{}{node}", end.port),
        true => format!("{name}:{}{node}", end.port),
        false => format!("{name}{node}"),
    }
}

fn verdict_text(flow: &Flow) -> String {
    match Verdict::from_flow(flow) {
        Verdict::Forwarded => FORWARDED.to_string(),
        Verdict::Refused => "refused: nothing listens on this port".to_string(),
        Verdict::Audited => format!("audited: {} would refuse it", flow.rule),
        Verdict::Dropped if !flow.rule.is_empty() => format!("dropped: not allowed by {}", flow.rule),
        Verdict::Dropped => {
            let mut reasons = DropReason::ALL.iter();
            let matched = reasons.find(|reason| reason.name() == flow.dropped);
            // A node with a newer Skep may report a drop reason that this program does not know. Print such a
            // reason as it is.
            format!(
                "dropped: {}",
                matched.map_or(flow.dropped.as_str(), |reason| reason.text())
            )
        }
    }
}

fn time(flow: &Flow) -> String {
    let at = jiff::Timestamp::from_nanosecond(flow.at.into());
    at.map_or_else(|_| "-".to_string(), |at| format!("{at:.3}"))
}

fn format_flow(flow: &Flow) -> String {
    format!(
        "{} {} -> {} {} {} ({} packets, {} bytes)",
        time(flow),
        endpoint_name(&flow.from, true),
        endpoint_name(&flow.to, true),
        flow.protocol,
        verdict_text(flow),
        flow.packets,
        flow.bytes
    )
}

/// The traffic totals for each row of the table. Connections that differ only in the client's port share a
/// row. Replies have their own row.
#[derive(Default)]
struct FlowTotals(BTreeMap<[String; 5], (u64, u64)>);

impl FlowTotals {
    fn add(&mut self, flow: Flow) {
        // The higher port is usually the client's.
        let is_reply = flow
            .is_reply
            .unwrap_or(!flow.opens && flow.from.port < flow.to.port);
        let network = match flow.network.as_str() {
            "" => "-".to_string(),
            name => name.to_string(),
        };
        let key = [
            endpoint_name(&flow.from, is_reply),
            endpoint_name(&flow.to, !is_reply),
            flow.protocol.clone(),
            network,
            verdict_text(&flow),
        ];
        let sum = self.0.entry(key).or_default();
        sum.0 += flow.packets;
        sum.1 += flow.bytes;
    }

    fn table(&self) -> String {
        if self.0.is_empty() {
            return "no such packet was seen".to_string();
        }
        let header = ["FROM", "TO", "PROTOCOL", "NETWORK", "PACKETS", "BYTES", "VERDICT"];
        let mut output = table(&header);
        // Dropped and refused traffic comes first, then the rows with the most bytes.
        let mut rows: Vec<_> = self.0.iter().collect();
        rows.sort_by_key(|([.., verdict], sum)| (verdict == FORWARDED, std::cmp::Reverse(sum.1)));
        for ([from, to, protocol, network, verdict], (packets, bytes)) in rows {
            let packets = &packets.to_string();
            let bytes = &bytes.to_string();
            output.add_row([from, to, protocol, network, packets, bytes, verdict]);
        }
        output.to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn flow(port: u16, dropped: &str) -> Flow {
        let end = |service: &str, task: &str, port| FlowEnd {
            address: "10.0.1.2".to_string(),
            port,
            service: service.to_string(),
            task: task.to_string(),
            ..FlowEnd::default()
        };
        Flow {
            from: end("web", "web.1", port),
            to: end("db", "", 5432),
            protocol: "tcp".to_string(),
            dropped: dropped.to_string(),
            packets: 2,
            bytes: 100,
            ..Flow::default()
        }
    }

    #[test]
    fn connections_of_one_pair_are_one_row() {
        let mut sums = FlowTotals::default();
        for (port, dropped) in [(40_000, ""), (40_001, ""), (40_002, "no_backend")] {
            sums.add(flow(port, dropped));
        }
        let shown = sums.table();
        let rows: Vec<Vec<&str>> = shown
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(rows.len(), 3, "{shown}");
        let first = ["web.1", "db:5432", "tcp", "-", "2", "100", "dropped:", "service"];
        assert_eq!(rows[1][..8], first);
        assert_eq!(rows[2], ["web.1", "db:5432", "tcp", "-", "4", "200", "forwarded"]);
    }

    #[test]
    fn options_filter_flows() {
        let options = |service: &str, verdict| Options {
            follow: false,
            suggest: false,
            duration: None,
            since: None,
            service: Some(service.to_string()),
            node: None,
            verdict,
            format: Format::Table,
        };
        assert!(options("db", None).matches(&flow(1, "")));
        assert!(!options("cache", None).matches(&flow(1, "")));
        assert!(!options("db", Some(Verdict::Dropped)).matches(&flow(1, "")));
        assert!(options("db", Some(Verdict::Dropped)).matches(&flow(1, "no_backend")));
        assert!(!options("db", Some(Verdict::Refused)).matches(&flow(1, "")));
    }

    #[tokio::test]
    async fn filters_accept_ids() {
        let mut options = Options {
            follow: false,
            suggest: false,
            duration: None,
            since: None,
            service: Some("s1".to_string()),
            node: Some("n1".to_string()),
            verdict: None,
            format: Format::Table,
        };
        let objects = json!({
            "/services/s1": {"Spec": {"Name": "db"}},
            "/nodes/n1": {"Description": {"Hostname": "edge"}},
        });
        let get = async |path: String| anyhow::Ok(objects[path.as_str()].clone());
        options.resolve_names(get).await.unwrap();
        assert!(options.matches(&Flow {
            node: "edge".to_string(),
            ..flow(1, "")
        }));
    }

    #[test]
    fn verdict_text_includes_reason() {
        let refused = Flow {
            refused: true,
            ..flow(1, "")
        };
        assert!(verdict_text(&refused).contains("nothing listens"));
        assert_eq!(
            verdict_text(&flow(1, "no_backend")),
            "dropped: service has no running task"
        );
        assert_eq!(verdict_text(&flow(1, "OfTheFuture")), "dropped: OfTheFuture");
    }
}
