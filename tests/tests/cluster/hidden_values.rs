//! Puts a canary into everything that the manual calls hidden, and provokes the failures whose errors repeat
//! such values. No canary may reach a webhook, the metrics or a read-only link of the dashboard.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, Webhook, client, swarm, until};

pub const TESTS: &[Test<()>] = &[slow("hidden_values_stay_in_the_swarm", |()| run())];

/// Each canary is this word, followed by the name of its place.
const CANARY: &str = "canary";
const TIMEOUT: Duration = Duration::from_secs(180);

/// A service that works, apart from its backup hook.
const WORKING: &str = "--env=PASSWORD=canaryEnv --label=dsn=canaryLabel --container-label=dsn=canaryContainerLabel \
    --secret=plain --config=plain --health-cmd=true~canaryHealthCommand --health-interval=1s \
    --log-driver=json-file --log-opt=env=PASSWORD --log-opt=labels=dsn --log-opt=tag=canaryLogTag \
    --network=name=app,driver-opt=key=canaryEndpointOption --mount=src=data,dst=/data,volume-label=a=canaryVolumeLabel \
    --label=skep.volume.backup-pre-hook=echo~canaryHookOutput~>&2;false~canaryHookCommand \
    --entrypoint=sh skep-test -c echo~started;exec~skep-testbox~serve canaryArgument";

/// The name of each failing service, its options, and what its tasks' error must show to an administrator.
const FAILING: &[(&str, &str, &str)] = &[
    ("program", "skep-test /canaryProgram", "canaryProgram"),
    (
        "script",
        "skep-test mysql~-p\"canaryScript\"~--batch",
        "canaryScript",
    ),
    (
        "nightly",
        "--replicas=0 --label=skep.cron.schedule=@every~10s --entrypoint=canaryCron skep-test",
        "canaryCron",
    ),
    (
        "sick",
        "--health-cmd=echo~canaryHealthOutput;false --health-interval=1s --health-retries=1 \
         --stop-grace-period=1s skep-test",
        "canaryHealthOutput",
    ),
    (
        "device",
        "--mount=src=device,dst=/a,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/canaryDevice skep-test",
        "canaryDevice",
    ),
    ("share", "--mount=src=share,dst=/a skep-test", "canaryMountOption"),
    (
        "logger",
        "--log-driver=json-file --log-opt=max-size=canaryLogOption skep-test",
        "canaryLogOption",
    ),
    (
        "variable",
        "--env=A=canaryTemplate{{if~ne~.Task.ID~\"taskid\"}}{{.Missing}}{{end}} skep-test",
        "canaryTemplate",
    ),
    ("file", "--secret=templated skep-test", "canarySecretTemplate"),
    (
        "mention",
        "--mount=type=bind,src=/@channel,dst=/a skep-test",
        "@channel",
    ),
];

/// The name of each service with a wrong route, its label, and what `skep gateway ls` must show.
const ROUTES: &[(&str, &str, &str)] = &[
    (
        "login",
        "middlewares.login.forwardauth.address=htp://me:canaryAddress@auth",
        "canaryAddress",
    ),
    (
        "header",
        "routers.header.rule=Header(`X-Key`,`canaryRule`,`x`)",
        "canaryRule",
    ),
];

fn run() -> Result<()> {
    let cluster = Cluster::builder("hidden").nodes(1).build()?;
    swarm::form(&cluster)?;
    let node = cluster.node(1);
    let webhook = Webhook::start(&cluster.client)?;
    let keys = set_up(node, &webhook)?;
    let services = provoke_failures(node)?;
    until("an alert for each failure", TIMEOUT, || {
        let alerts = serde_json::to_string(&webhook.received())?;
        for name in services.iter().filter(|name| **name != "working") {
            let is_named_as = |kind: &str| alerts.contains(&format!("{kind} {name}"));
            ensure!(is_named_as("service") || is_named_as("job"), "{name}: {alerts}");
        }
        ensure!(alerts.contains("ended with the exit code 1"), "{alerts}");
        Ok(Some(()))
    })?;

    let mut outputs = dashboard(node, &services)?;
    outputs.extend(metrics(node)?);
    let messages = webhook.received();
    outputs.push(("the webhook".to_string(), serde_json::to_string(&messages)?));
    let mut leaks = BTreeSet::new();
    for (place, text) in &outputs {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric());
        let canaries = words.filter(|word| word.contains(CANARY));
        let keys = keys.iter().map(String::as_str).filter(|key| text.contains(key));
        leaks.extend(canaries.chain(keys).map(|value| format!("{value} in {place}")));
    }
    ensure!(leaks.is_empty(), "{leaks:#?}");
    let chat = String::from_iter(messages.iter().filter_map(|message| message["text"].as_str()));
    ensure!(chat.contains("channel") && !chat.contains("@channel"), "{chat}");
    Ok(())
}

/// Runs the docker CLI. In `line`, a space separates arguments, and `~` is a space within one.
fn docker(node: &Node, line: &str) -> Result<String> {
    let words = Vec::from_iter(line.split(' ').map(|word| word.replace('~', " ")));
    node.docker_ok(&Vec::from_iter(words.iter().map(String::as_str)))
}

fn skep(node: &Node, line: &str) -> Result<String> {
    node.skep(&Vec::from_iter(line.split(' ')))
}

fn wait_for_text(expected: &str, query: impl Fn() -> Result<String>) -> Result<()> {
    let found = until(expected, TIMEOUT, || {
        let output = query()?;
        ensure!(output.contains(expected), "{output}");
        Ok(Some(()))
    });
    found.map(drop)
}

/// Turns on all outputs, and creates what the services use. Returns the keys that the swarm has generated.
fn set_up(node: &Node, webhook: &Webhook) -> Result<Vec<String>> {
    let dir = tempfile::tempdir()?;
    for (command, content) in [
        ("secret create --label=a=canarySecretLabel plain", "canarySecret"),
        ("config create plain", "canaryConfig"),
        (
            "secret create --template-driver=golang templated",
            "{{canarySecretTemplate}}",
        ),
    ] {
        let file = dir.path().join("content");
        fs::write(&file, content)?;
        docker(node, &format!("{command} {}", file.display()))?;
    }
    for line in [
        "network create --driver=overlay --opt=key=canaryNetworkOption --ipam-opt=key=canaryIpamOption app",
        "volume create --opt=type=tmpfs --opt=device=tmpfs --opt=o=token=canaryMountOption share",
        "swarm update --autolock",
    ] {
        docker(node, line)?;
    }
    let url = webhook.url("canaryWebhookPath");
    skep(node, &format!("alert on {url} --secret canaryBearer --after 1s"))?;
    for line in [
        "ui on",
        "metrics on",
        "gateway on",
        "gateway middleware set key headers.customrequestheaders.X-Key=canaryGatewayLabel",
    ] {
        skep(node, line)?;
    }
    let output = skep(node, "volume backup on /var/lib/skep/repository")?;
    let password = output.lines().find_map(|line| line.strip_prefix("    "));
    Ok(vec![
        password.context("no password")?.to_string(),
        docker(node, "swarm unlock-key --quiet")?,
        docker(node, "swarm join-token --quiet worker")?,
        docker(node, "swarm join-token --quiet manager")?,
    ])
}

/// Creates the services, and returns their names. An administrator must see the canary of each failure.
fn provoke_failures(node: &Node) -> Result<Vec<&'static str>> {
    let create = |name: &str, options: &str| {
        let create = "service create --detach --no-resolve-image --restart-delay=5s";
        docker(node, &format!("{create} --name={name} {options}"))
    };
    let errors = |name: &str| {
        docker(
            node,
            &format!("service ps --no-trunc --format={{{{.Error}}}} {name}"),
        )
    };
    create("working", WORKING)?;
    create("updated", "--stop-grace-period=1s skep-test")?;
    for name in ["working", "updated"] {
        swarm::wait_for_replicas(node, name, "1/1", TIMEOUT)?;
    }
    wait_for_text("canaryEnv", || docker(node, "service logs --details working"))?;
    wait_for_text("canaryHookOutput", || skep(node, "volume job ls --format json"))?;
    docker(node, "service update --detach --args=canaryUpdate updated")?;
    wait_for_text("canaryUpdate", || errors("updated"))?;
    for (name, label, shown) in ROUTES {
        let labels = format!(
            "--label=traefik.http.{label} --label=traefik.http.routers.{name}.middlewares=login \
             --label=traefik.http.services.{name}.loadbalancer.server.port=80 --label=traefik.enable=true"
        );
        create(name, &format!("--replicas=0 --network=app {labels} skep-test"))?;
        wait_for_text(shown, || skep(node, "gateway ls"))?;
    }
    let since = now();
    for (name, options, _) in FAILING {
        create(name, options)?;
    }
    for (name, _, shown) in FAILING {
        wait_for_text(shown, || errors(name))?;
    }
    wait_for_text("name=sick", || {
        let period = format!("--since={since} --until={}", now());
        docker(node, &format!("events --filter=event=crash-loop {period}"))
    })?;
    let failing = FAILING.iter().chain(ROUTES).map(|(name, ..)| *name);
    Ok(failing.chain(["working", "updated"]).collect())
}

/// The Unix time in seconds.
fn now() -> u128 {
    client::unix_ms() / 1000
}

/// Returns each request of a read-only link with its response.
fn dashboard(node: &Node, services: &[&str]) -> Result<Vec<(String, String)>> {
    let link = skep(node, "ui link")?;
    let (_, token) = link.split_once("/#").context("no link")?;
    let header = format!("Authorization: Bearer {token}");
    let listed = "services tasks nodes networks networks/app secrets secrets/plain configs configs/plain swarm \
                  swarm/unlockkey info volumes skep/gateway skep/volumes skep/volumes/share skep/cron \
                  skep/cron/nightly skep/containers skep/stats skep/status skep/alert skep/flows/history";
    // Each path has a text that shows that the request has worked. The dashboard may refuse those without one.
    let mut paths = Vec::from_iter(listed.split(' ').map(|path| (path.to_string(), "")));
    paths.extend([
        ("skep/watch".to_string(), "starting container failed"),
        (format!("events?since=1&until={}", now()), "crash-loop"),
        (
            "services/working/logs?stdout=1&details=1&skep-hide-attributes=0".to_string(),
            "started",
        ),
    ]);
    for name in services {
        paths.push((format!("services/{name}"), "ContainerSpec"));
        paths.push((format!("skep/explain/{name}?skep-hide-values=0"), "advice"));
    }
    let tasks = docker(
        node,
        &format!("service ps --quiet --no-trunc {}", services.join(" ")),
    )?;
    for task in tasks.lines() {
        paths.extend(["tasks", "skep/explain"].map(|kind| (format!("{kind}/{task}"), "")));
    }
    let get = |(path, expected): (String, &str)| {
        let url = format!("https://localhost:2378/api/{path}");
        // The stream of `skep/watch` ends only at the time limit.
        let output = node.exec(&["curl", "-sSkN", "--max-time", "10", "-H", &header, &url])?;
        let text = &output.stdout;
        ensure!(text.contains(expected), "{output}");
        let place = tasks.lines().fold(path, |path, task| path.replace(task, "TASK"));
        Ok((place, output.stdout))
    };
    paths.into_iter().map(get).collect()
}

/// Returns each path of the metrics with its response.
fn metrics(node: &Node) -> Result<Vec<(String, String)>> {
    let get = |(path, expected): (&str, &str)| {
        let url = format!("http://{}:7946/{path}", node.address());
        let text = node.exec(&["curl", "-sS", "--fail", &url])?.ok()?;
        ensure!(text.contains(expected), "{path}: {text}");
        Ok((path.to_string(), text))
    };
    let paths = [
        ("metrics", "working"),
        ("metrics/swarm", "skep_health_issue"),
        ("metrics/cadvisor", "service_name=\"working\""),
        ("targets", "7946"),
    ];
    paths.into_iter().map(get).collect()
}
