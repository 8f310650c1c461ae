//! Tests the way from audit mode to enforced network policy: observes three stacks, applies the suggested
//! labels, and enforces them. Also tests the history of that traffic.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use skep_tests::network::{CLIENT_ADDRESS, OUTSIDE_ADDRESS};
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{client, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[slow(
    "suggested_labels_allow_only_the_observed_traffic",
    suggested_labels_allow_only_the_observed_traffic,
)];

const NETWORK: &str = "audited";
const WEB: &str = "store_web";
const DB: &str = "store_db";
const WIKI: &str = "wiki_web";
const STATS: &str = "stats_agent";
const WIKI_PORT: u16 = 8320;
/// The ports of two servers on the test's client.
const USED_PORT: &str = "8410";
const UNUSED_PORT: &str = "8411";

/// The labels of each service, as `key=value`.
type Labels = BTreeMap<String, Vec<String>>;

struct Stacks<'a> {
    fixture: &'a Fixture,
    tasks: BTreeMap<&'static str, TaskContainer>,
}

fn suggested_labels_allow_only_the_observed_traffic(fixture: &Fixture) -> Result<()> {
    let result = Stacks::create(fixture).and_then(|stacks| stacks.audit_and_enforce());
    let removed = swarm::remove(&fixture.cluster, &[WEB, DB, WIKI, STATS]);
    let removed = removed.and_then(|()| fixture.docker(&["network", "rm", NETWORK]).map(drop));
    result.and(removed)
}

impl<'a> Stacks<'a> {
    /// Creates the services with rules that would refuse everything.
    fn create(fixture: &'a Fixture) -> Result<Self> {
        fixture.docker(&["network", "create", "--driver", "overlay", NETWORK])?;
        fixture
            .node(1)
            .skep(&["net", "isolate", "on", NETWORK, "--audit"])?;
        let rules =
            "--label skep.network.from=none --label skep.network.egress=none --label skep.network.audit=true";
        let publish = format!("-p {WIKI_PORT}:80");
        let mut tasks = BTreeMap::new();
        for (name, stack, node, ports) in [
            (WEB, "store", 1, ""),
            (DB, "store", 1, ""),
            (WIKI, "wiki", 2, publish.as_str()),
            (STATS, "stats", 3, ""),
        ] {
            let line = format!(
                "--network {NETWORK} --constraint node.hostname==node{node} --label com.docker.stack.namespace={stack} {rules} {ports}"
            );
            let options = Vec::from_iter(line.split_whitespace());
            let mut created = swarm::create(&fixture.cluster, name, &options, "1/1")?;
            tasks.insert(name, created.pop().context("no task")?);
        }
        Ok(Self { fixture, tasks })
    }

    fn audit_and_enforce(&self) -> Result<()> {
        let outside = &self.fixture.cluster.client;
        let table = ["api", "cdn", "only"].map(|name| format!("{name}.audit.test {OUTSIDE_ADDRESS}"));
        let _dns = outside.start(&[
            "names",
            &table.join(" "),
            "--listen",
            &OUTSIDE_ADDRESS.to_string(),
        ])?;
        let _used = outside.start(&["serve", "--port", USED_PORT])?;
        let _unused = outside.start(&["serve", "--port", UNUSED_PORT])?;
        let (labels, _) = until("the suggested labels", DEFAULT_TIMEOUT * 2, || {
            let labels = self.observe()?;
            ensure!(labels == self.expected_labels(), "{labels:#?}");
            Ok(Some(labels))
        })?;
        self.check_history(&labels)?;

        for (service, labels) in &labels {
            self.set_labels(service, labels)?;
        }
        self.assert_other_traffic("").context("in audit mode")?;

        for service in labels.keys() {
            self.set_labels(service, &["skep.network.audit=false".to_string()])?;
        }
        self.fixture.node(1).skep(&["net", "isolate", "on", NETWORK])?;
        self.fixture.node(1).wait_until_all_applied()?;
        self.send_traffic().context("enforced")?;
        self.assert_other_traffic("refused").context("enforced")?;
        for (from, name) in [(WIKI, DB), (STATS, "api.audit.test")] {
            let error = self.resolve(from, name).err().context("the name resolves")?;
            ensure!(format!("{error:#}").contains("NXDOMAIN"), "{name}: {error:#}");
        }
        Ok(())
    }

    /// Sends every kind of traffic once. Fails unless all of it works.
    fn send_traffic(&self) -> Result<()> {
        for (from, line) in [
            (WEB, format!("get http://{DB}/")),
            (WEB, format!("get http://api.audit.test:{USED_PORT}/")),
            (WEB, format!("get http://cdn.audit.test:{USED_PORT}/")),
            (WEB, format!("get http://{}/", self.published_port())),
            (WIKI, format!("get http://{WEB}/")),
            (WIKI, format!("udp {STATS}:80 --source-port 123")),
            (
                STATS,
                format!("udp {CLIENT_ADDRESS}:{USED_PORT} --source-port 123"),
            ),
        ] {
            self.assert_request(from, &line, "")?;
        }
        self.resolve(WIKI, "only.audit.test")?;
        self.resolve(STATS, DB)?;
        let wiki = self.resolve(STATS, &format!("tasks.{WIKI}"))?;
        let task = &self.tasks[STATS];
        let ping = ["exec", &task.id, "ping", "-c", "1", "-W", "10", &wiki];
        self.fixture.node(task.node).docker_ok(&ping).map(drop)
    }

    fn expected_labels(&self) -> Labels {
        let names = format!("api.audit.test:{USED_PORT}/tcp,cdn.audit.test:{USED_PORT}/tcp");
        let services = [
            (
                WEB,
                format!("{WIKI}:80/tcp"),
                format!("{}/tcp,{names}", self.published_port()),
            ),
            (DB, format!("{STATS}:53/udp,{WEB}:80/tcp"), "none".to_string()),
            (WIKI, STATS.to_string(), "only.audit.test:53/udp".to_string()),
            (
                STATS,
                format!("{WIKI}:80/udp"),
                format!("{CLIENT_ADDRESS}:{USED_PORT}/udp"),
            ),
        ];
        let labels = services.map(|(service, from, egress)| {
            let labels = vec![
                format!("skep.network.from={from}"),
                format!("skep.network.egress={egress}"),
                "skep.network.audit=true".to_string(),
            ];
            (service.to_string(), labels)
        });
        labels.into()
    }

    /// Checks that requests to other peers and ports end with `error`, which is empty for success.
    fn assert_other_traffic(&self, error: &str) -> Result<()> {
        let db = swarm::virtual_ip(self.fixture.node(1), DB, NETWORK)?;
        for (from, target) in [
            (WIKI, db.to_string()),
            (STATS, DB.to_string()),
            (WIKI, STATS.to_string()),
            (DB, WEB.to_string()),
            (WEB, format!("api.audit.test:{UNUSED_PORT}")),
            (WIKI, format!("only.audit.test:{USED_PORT}")),
            (STATS, format!("{CLIENT_ADDRESS}:{USED_PORT}")),
            (DB, self.published_port()),
        ] {
            self.assert_request(from, &format!("get http://{target}/"), error)?;
        }
        Ok(())
    }

    /// Runs `skep flows --suggest` during the traffic, and returns the labels of this test's services.
    fn observe(&self) -> Result<Labels> {
        let output = std::thread::scope(|scope| {
            let suggest = scope.spawn(|| self.fixture.node(1).skep(&["flows", "--suggest", "--for", "10s"]));
            while !suggest.is_finished() {
                self.send_traffic()?;
            }
            suggest
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        Ok(self.parse_labels(&output))
    }

    /// Checks that the history yields the `live` suggestion, also after a restart, and that it can be turned
    /// off. Only the second node records what `WIKI` sends.
    fn check_history(&self, live: &Labels) -> Result<()> {
        self.wait_for_recorded_labels(live).context("before a restart")?;
        self.restart_second_agent(&[])?;
        self.wait_for_recorded_labels(live).context("after a restart")?;

        let while_off = self
            .restart_second_agent(&["--flow-history", "false"])
            .and_then(|()| {
                until("the traffic, and a warning", DEFAULT_TIMEOUT, || {
                    self.send_traffic()?;
                    let output = self.fixture.node(1).skep_output(&["flows", "--since", "1h"])?;
                    let warning = "node node2: the setting flow-history is off";
                    ensure!(output.stderr.contains(warning), "{}", output.stderr);
                    Ok(Some(()))
                })
            });
        self.restart_second_agent(&[])?;
        while_off?;
        // The node has deleted its history, and has recorded nothing meanwhile.
        let mut without_wiki = live.clone();
        for (service, label) in [(WEB, "from"), (STATS, "from"), (WIKI, "egress")] {
            let key = format!("skep.network.{label}=");
            let labels = without_wiki.get_mut(service).context("no labels")?;
            let entry = labels.iter_mut().find(|entry| entry.starts_with(&key));
            *entry.context("no label")? = format!("{key}none");
        }
        self.wait_for_recorded_labels(&without_wiki)
            .context("after the history was off")
    }

    fn restart_second_agent(&self, options: &[&str]) -> Result<()> {
        self.fixture.node(2).set_agent_options(options)?;
        self.fixture.node(2).restart_agent()?;
        self.fixture.wait_until_settled()
    }

    /// Waits until all nodes contribute their history, and it yields these labels. Sends no traffic.
    fn wait_for_recorded_labels(&self, expected: &Labels) -> Result<()> {
        let recorded = until("the labels from the history", DEFAULT_TIMEOUT, || {
            let output = self
                .fixture
                .node(1)
                .skep_output(&["flows", "--suggest", "--since", "1h"])?;
            ensure!(!output.stderr.contains("is missing"), "{}", output.stderr);
            let labels = self.parse_labels(&output.ok()?);
            ensure!(labels == *expected, "{labels:#?}");
            Ok(Some(()))
        });
        recorded.map(drop)
    }

    /// Reads the labels of this test's services from the output of `skep flows --suggest`.
    fn parse_labels(&self, output: &str) -> Labels {
        let mut labels = Labels::new();
        for block in output.split("\n\n") {
            let service = block.lines().find_map(|line| line.strip_prefix("# "));
            let Some(service) = service.filter(|service| self.tasks.contains_key(*service)) else {
                continue;
            };
            let pairs = block.lines().filter_map(|line| line.trim().split_once(": "));
            let pairs = pairs.map(|(key, value)| format!("{key}={}", value.trim_matches('"')));
            labels.insert(service.to_string(), pairs.collect());
        }
        labels
    }

    fn set_labels(&self, service: &str, labels: &[String]) -> Result<()> {
        let mut arguments = vec!["service", "update", "--quiet", "--detach"];
        arguments.extend(labels.iter().flat_map(|label| ["--label-add", label.as_str()]));
        arguments.push(service);
        self.fixture.docker(&arguments)?;
        self.fixture.node(1).wait_until_all_applied()
    }

    fn published_port(&self) -> String {
        format!("{}:{WIKI_PORT}", self.fixture.node(3).address())
    }

    /// Runs `skep-testbox LINE` in the task of `from`, and checks the request's error.
    fn assert_request(&self, from: &str, line: &str, error: &str) -> Result<()> {
        let task = &self.tasks[from];
        let line = format!("exec {} skep-testbox {line} --timeout-ms 10000", task.id);
        let output = self
            .fixture
            .node(task.node)
            .engine(&Vec::from_iter(line.split(' ')))?;
        let reply = client::replies(&output)?.pop().context("no reply")?;
        ensure!(reply.error == error, "{from}: {line}: {reply:?}");
        Ok(())
    }

    fn resolve(&self, from: &str, name: &str) -> Result<String> {
        let task = &self.tasks[from];
        let addresses = swarm::resolve(self.fixture.node(task.node), &task.id, name)?;
        Ok(addresses.first().context("no address")?.to_string())
    }
}
