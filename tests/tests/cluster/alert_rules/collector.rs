//! Collects the alerts of Prometheus and of the webhook. Also shortens the durations in the alert rules, so
//! that a test can wait for them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde_json::Value;
use skep_tests::prometheus::{Prometheus, Sources};
use skep_tests::{Cluster, Webhook, until, workspace};

use crate::DEFAULT_TIMEOUT;

const RULES: &str = "packaging/prometheus/skep.rules.yml";
/// The query for all alerts that have fired so far.
const FIRED: &str = "last_over_time(ALERTS{alertstate=\"firing\"}[1h])";
/// The series that describe the machine and not the test: Docker's disk, and the CPUs of nodes without fake
/// statistics (`made::fake_cpu_stats`).
const IGNORED_SERIES: &str =
    "skep_node_filesystem_.*;.*;/var/lib/docker|skep_node_cpu_seconds_total;node[^1];";
/// How long a fault must last before the webhook gets an alert.
const ALERT_DELAY: &str = "4s";
/// The label that says what an alert is about.
const SUBJECTS: [&str; 5] = ["node", "service", "names", "address", "instance"];

/// A webhook notification about one fault.
#[derive(Debug)]
struct Notification {
    state: String,
    severity: String,
    text: String,
}

pub struct AlertCollector<'a> {
    webhook: Webhook,
    prometheus: Prometheus<'a>,
}

/// The rules as they are shipped, with minutes that last a second: `for: 5m` becomes `for: 5s`, and `[15m]`
/// becomes `[15s]`. The horizon of a disk that fills and the age of a node's certificate follow. Other
/// thresholds stay.
fn shorten_durations(rules: &str) -> Result<String> {
    let mut text = String::new();
    for line in rules.lines() {
        let line = match line.trim_start().strip_prefix("for: ") {
            Some(time) => format!("        for: {}", time.replace('m', "s")),
            // These windows bridge missed scrapes. A scrape times out after a second here, so a busy machine
            // misses many.
            None if line.contains("last_over_time(skep_node_") => line.replace("[5m]", "[20s]"),
            None => line.replace("m]", "s]"),
        };
        text.push_str(&line);
        text.push('\n');
    }
    let now = "skep_node_certificate_expiry_timestamp_seconds - time()";
    let start_metric = "skep_node_certificate_start_timestamp_seconds";
    let shortened = format!(
        "skep_node_certificate_expiry_timestamp_seconds - {start_metric} - 60 * (time() - {start_metric})"
    );
    for (from, to) in [("6 * 3600", "6 * 60"), (now, &shortened)] {
        ensure!(text.matches(from).count() == 1, "not one {from} in the rules");
        text = text.replace(from, to);
    }
    Ok(text)
}

impl AlertCollector<'_> {
    /// Starts Prometheus on the client, outside the swarm.
    pub fn start(cluster: &Cluster) -> Result<AlertCollector<'_>> {
        let first = cluster.node(1);
        let webhook = Webhook::start(&cluster.client)?;
        first.skep(&["alert", "on", &webhook.url("causes"), "--after", ALERT_DELAY])?;
        let rules = std::fs::read_to_string(workspace().join(RULES))?;
        let file = cluster.logs().join("hastened.rules.yml");
        std::fs::write(&file, shorten_durations(&rules)?)?;
        let sources = Sources {
            targets: &format!("http://{}:7946/targets", first.address()),
            rules: &file,
            ignored: IGNORED_SERIES,
        };
        let prometheus = Prometheus::start(&cluster.client, &cluster.logs().join("causes"), &sources)?;
        Ok(AlertCollector { webhook, prometheus })
    }

    /// Alerts with what they are about.
    fn alerts(&self, query: &str) -> Result<BTreeSet<String>> {
        let name = |labels: &Value, name: &str| labels[name].as_str().unwrap_or_default().to_string();
        let found = self.prometheus.instant_query(query)?;
        let alerts = found.iter().map(|(labels, _)| {
            let subject = SUBJECTS.iter().find(|subject| labels[**subject].is_string());
            let subject = subject.map_or(String::new(), |subject| name(labels, subject));
            format!("{} {subject}", name(labels, "alertname"))
                .trim_end()
                .to_string()
        });
        Ok(alerts.collect())
    }

    /// Checks that all targets were scraped often enough for each rule, and that no alert is even pending.
    pub fn is_silent(&self) -> Result<()> {
        let (_, took) = until("metrics of three managers", DEFAULT_TIMEOUT, || {
            let read = self
                .prometheus
                .instant_query("count_over_time(up[1m]) > 5 and up == 1")?;
            Ok((read.len() == 6).then_some(()))
        })?;
        println!("    all nodes were read after {took:.1?}");
        let alerts = self.alerts("ALERTS")?;
        ensure!(alerts.is_empty(), "a healthy swarm has {alerts:?}");
        ensure!(self.notifications().is_empty(), "{:?}", self.webhook.received());
        Ok(())
    }

    /// Checks that each rule has fired. A rule that this test does not provoke might never fire.
    pub fn ensure_each_rule_fired(&self) -> Result<()> {
        let fired = self.alerts(FIRED)?;
        let rules = std::fs::read_to_string(workspace().join(RULES))?;
        let names = rules
            .lines()
            .filter_map(|line| line.trim().strip_prefix("- alert: "));
        let silent = names.filter(|name| !fired.iter().any(|alert| alert.split(' ').next() == Some(name)));
        let silent: Vec<&str> = silent.collect();
        ensure!(silent.is_empty(), "no cause was made for {silent:?}");
        Ok(())
    }

    /// Waits until all these alerts have fired, and the webhook has received these texts.
    pub fn wait_for_alerts(&self, alerts: &[&str], texts: &[&str]) -> Result<()> {
        let mut left: BTreeSet<&str> = alerts.iter().chain(texts).copied().collect();
        let start = std::time::Instant::now();
        until("all alerts", DEFAULT_TIMEOUT, || {
            let fired = self.alerts(FIRED)?;
            let received = self.notifications();
            let has_fired = |wanted: &str| {
                let mut received = received.values().flatten();
                fired.contains(wanted)
                    || received.any(|sent| sent.state == "firing" && sent.text.starts_with(wanted))
            };
            left.retain(|wanted| {
                let is_new = has_fired(wanted);
                if is_new {
                    println!("    after {:.1?}: {wanted}", start.elapsed());
                }
                !is_new
            });
            ensure!(left.is_empty(), "not yet: {left:?}");
            Ok(Some(()))
        })?;
        Ok(())
    }

    /// Returns the webhook's notifications for each fault, by fault id.
    fn notifications(&self) -> BTreeMap<String, Vec<Notification>> {
        let mut received: BTreeMap<String, Vec<Notification>> = BTreeMap::new();
        for message in self.webhook.received() {
            for alert in message["alerts"].as_array().into_iter().flatten() {
                let word = |field: &str| alert[field].as_str().unwrap_or_default().to_string();
                received.entry(word("id")).or_default().push(Notification {
                    state: word("state"),
                    severity: word("severity"),
                    text: word("text"),
                });
            }
        }
        received
    }

    /// Waits until no alert fires, and each fault was reported once at its start and once at its end.
    pub fn has_ended(&self) -> Result<()> {
        let (_, took) = until("the end of all alerts", DEFAULT_TIMEOUT, || {
            let alerts = self.alerts("ALERTS{alertstate=\"firing\"}")?;
            ensure!(alerts.is_empty(), "still firing: {alerts:?}");
            for (id, sent) in self.notifications() {
                let ends = sent.iter().filter(|sent| sent.state == "resolved").count();
                ensure!(
                    ends == 1 && sent.last().is_some_and(|last| last.state == "resolved"),
                    "{id}: {sent:?}"
                );
                // A fault is reported again if it gets worse, or if the leader dies right after sending.
                // `alerts.rs` tests that nothing else is reported twice.
                let severities: BTreeSet<&str> = sent.iter().map(|sent| sent.severity.as_str()).collect();
                ensure!(
                    sent.len() <= severities.len() + 2,
                    "{id} was sent too often: {sent:?}"
                );
            }
            Ok(Some(()))
        })?;
        println!("    all have ended after {took:.1?}");
        Ok(())
    }
}
