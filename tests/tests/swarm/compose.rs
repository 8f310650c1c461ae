//! Tests `skep stack deploy` with the real Docker Compose. `agent/compose/src/core/tests.rs` has the cases of
//! the translation.

mod names_and_ports;
mod placement;
mod rollout;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::node::COMMAND_TIMEOUT;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Output, Reply, command, images, swarm, target_dir, until, workspace};

use super::updates::wait_for_status;
use super::{DEFAULT_TIMEOUT, Fixture};

pub const TESTS: &[Test<Fixture>] = &[
    gate("compose_accepts_a_stack_file", accepts_a_stack_file),
    slow("compose_protects_volumes", protects_volumes),
    slow(
        "compose_versions_agree_on_create_host_path",
        versions_agree_on_create_host_path,
    ),
    slow(
        "compose_makes_a_network_attachable_later",
        makes_a_network_attachable_later,
    ),
    slow(
        "compose_group_moves_as_a_whole",
        placement::group_moves_as_a_whole,
    ),
    slow(
        "compose_pulls_an_image_for_its_volumes",
        placement::pulls_an_image_for_its_volumes,
    ),
    slow("compose_keeps_a_nested_volume", placement::keeps_a_nested_volume),
    slow(
        "compose_warns_about_files_that_a_volume_may_not_get",
        placement::warns_about_files_that_a_volume_may_not_get,
    ),
    slow(
        "compose_reports_all_errors_and_changes_nothing",
        reports_all_errors_and_changes_nothing,
    ),
    slow(
        "compose_keeps_names_and_loopback_ports",
        names_and_ports::are_kept,
    ),
    slow(
        "compose_completes_only_a_script",
        rollout::only_a_script_completes,
    ),
    slow("compose_runs_a_lost_job_again", rollout::a_lost_job_runs_again),
    slow(
        "compose_rolls_a_broken_version_back",
        rollout::a_broken_version_is_rolled_back,
    ),
    slow(
        "compose_takeover_builds_while_compose_runs",
        rollout::a_takeover_builds_while_compose_runs,
    ),
    slow(
        "compose_deploys_the_example_and_fails_no_request",
        deploys_the_example_and_fails_no_request,
    ),
];

/// Stands in for `ssh`: runs the remote command here, against the first node.
pub const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do shift; done
shift 2
DOCKER_HOST=$REMOTE_HOST exec sh -c "$*"
"#;

/// Turns the image `databases` into one that behaves like `postgres:17`.
const POSTGRES: &str = r#"cat >/bin/start <<'END'
#!/bin/sh -e
export PGDATA=/var/lib/postgresql/data/db
if [ ! -d $PGDATA ]; then
    initdb --no-sync --no-locale --wal-segsize=1 -U postgres --pwfile $POSTGRES_PASSWORD_FILE
    echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
fi
exec postgres -k /tmp -c listen_addresses='*' -c shared_buffers=8MB -c fsync=off
END
printf '#!/bin/sh\nexec psql -h /tmp -U postgres -c "SELECT 1"\n' >/bin/pg_isready
chmod +x /bin/start /bin/pg_isready
mkdir -p -m 777 /var/lib/postgresql/data"#;

/// Shortens the example's updates.
const OVERRIDE: &str = "services:
  web:
    deploy:
      update_config: {parallelism: 0, monitor: 1s}
      rollback_config: {parallelism: 0, monitor: 1s}
";

/// A directory with a Compose project.
struct Project<'a> {
    fixture: &'a Fixture,
    directory: PathBuf,
}

impl<'a> Project<'a> {
    fn new(fixture: &'a Fixture, name: &str) -> Result<Self> {
        let directory = fixture.cluster.logs().join(name);
        fs::create_dir_all(directory.join("bin"))?;
        fs::write(directory.join("bin/ssh"), SSH)?;
        fs::set_permissions(directory.join("bin/ssh"), fs::Permissions::from_mode(0o755))?;
        Ok(Self { fixture, directory })
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.directory.join(file), text)?)
    }

    /// Runs `skep stack deploy` outside of the nodes, with the host `ssh://node1`.
    fn deploy(&self, arguments: &[&str]) -> Result<Output> {
        let arguments = [&["--resolve-image", "never"], arguments].concat();
        self.deploy_with_config(&target_dir().join("compose"), &arguments)
    }

    /// `plugins` is a directory for the docker CLI's configuration that has the Compose plugin.
    fn deploy_with_config(&self, plugins: &Path, arguments: &[&str]) -> Result<Output> {
        ensure!(
            plugins.exists(),
            "Docker Compose is missing: install micromamba, and run `cargo xtask setup`"
        );
        let mut skep = Command::new(skep_tests::cluster::agent_binary()?);
        skep.args(["-H", "ssh://node1", "stack", "deploy"])
            .args(arguments)
            .current_dir(&self.directory)
            .env_clear()
            .env(
                "PATH",
                format!("{}/bin:{}", self.directory.display(), std::env::var("PATH")?),
            )
            .env("HOME", &self.directory)
            .env("DOCKER_CONFIG", plugins)
            .env("REMOTE_HOST", self.fixture.node(1).docker_host());
        command::run(&mut skep, 2 * COMMAND_TIMEOUT)
    }
}

/// A stack of `docker stack deploy` changes only where Compose would behave differently.
fn accepts_a_stack_file(fixture: &Fixture) -> Result<()> {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/swarm/stacks/rich.yml");
    fixture.docker(&["network", "create", "--driver", "overlay", "exported-outer"])?;
    fixture.docker(&["stack", "deploy", "--resolve-image", "never", "-c", file, "rich"])?;
    swarm::wait_for_replicas(
        fixture.node(1),
        "rich_web",
        "2/2 (max 1 per node)",
        DEFAULT_TIMEOUT,
    )?;
    let changes = Project::new(fixture, "rich")?
        .deploy(&["--dry-run", "-c", file, "rich"])?
        .ok()?;
    let reasons = changes.lines().take_while(|line| *line != "Placement:");
    let reasons: BTreeSet<&str> = reasons.filter_map(|line| line.strip_prefix("    ")).collect();
    let expected = [
        "Constraints: [] -> [node.hostname==node1]",
        "ContainerLabels: skep.compose.name",
        "Labels: skep.health.slow-start",
        "Labels: skep.health.slow-start, skep.restart.may-complete",
        "Mounts",
        "RestartPolicy: Condition",
    ];
    ensure!(reasons == expected.into(), "{changes}");
    fixture.docker(&["stack", "rm", "rich"])?;
    swarm::wait_for_removal(&fixture.cluster, "rich_web", DEFAULT_TIMEOUT)?;
    until("the removal of the external network", DEFAULT_TIMEOUT, || {
        fixture.docker(&["network", "rm", "exported-outer"]).map(Some)
    })?;
    Ok(())
}

fn versions_agree_on_create_host_path(fixture: &Fixture) -> Result<()> {
    let project = Project::new(fixture, "binds")?;
    for (mount, is_created) in [
        ("'/srv/missing:/data'", true),
        (
            "{type: bind, source: /srv/missing, target: /data, bind: {create_host_path: true}}",
            true,
        ),
        (
            "{type: bind, source: /srv/missing, target: /data, bind: {create_host_path: false}}",
            false,
        ),
    ] {
        project.write(
            "compose.yaml",
            &format!("services: {{app: {{image: busybox, volumes: [{mount}]}}}}"),
        )?;
        for plugins in ["compose", "compose-oldest"] {
            let arguments = ["--resolve-image", "never", "--dry-run"];
            let output = project.deploy_with_config(&target_dir().join(plugins), &arguments)?;
            let plan = output.stderr.clone() + &output.ok()?;
            ensure!(
                plan.contains("if /srv/missing does not exist") == is_created,
                "{plugins}, {mount}: {plan}"
            );
        }
    }
    Ok(())
}

fn makes_a_network_attachable_later(fixture: &Fixture) -> Result<()> {
    let project = Project::new(fixture, "later")?;
    let file = "services: {web: {image: busybox, command: sleep 999, stop_grace_period: 0s}}\n";
    project.write("compose.yaml", file)?;
    project.deploy(&[])?.ok()?;
    let run = ["run", "--rm", "--network", "later_default", "busybox", "true"];
    for node in &fixture.cluster.nodes {
        let error = node.docker(&run)?.refused()?;
        ensure!(error.contains("'attachable: true'"), "{error}");
    }
    project.write(
        "compose.yaml",
        &format!("{file}networks: {{default: {{attachable: true}}}}"),
    )?;
    let plan = project.deploy(&[])?.ok()?;
    ensure!(plan.contains("~ network later_default"), "{plan}");
    fixture.node(1).wait_until_all_applied()?;
    for node in &fixture.cluster.nodes {
        node.docker_ok(&run)?;
    }
    until("the removal of the stack", DEFAULT_TIMEOUT, || {
        fixture.docker(&["stack", "rm", "later"]).map(Some)
    })?;
    swarm::wait_for_removal(&fixture.cluster, "later_web", DEFAULT_TIMEOUT)
}

fn protects_volumes(fixture: &Fixture) -> Result<()> {
    let project = Project::new(fixture, "guard")?;
    let write = |name: &str| {
        let service = "{image: busybox, command: sleep 999, stop_grace_period: 0s, volumes: ['data:/data']}";
        let volumes = "{data: {external: true, name: guarded}}";
        project.write(
            "compose.yaml",
            &format!("services: {{{name}: {service}}}\nvolumes: {volumes}"),
        )
    };
    write("db")?;
    let error = project.deploy(&[])?.refused()?;
    ensure!(
        error.contains("external volume guarded was not found on any node"),
        "{error}"
    );
    fixture.node(2).docker_ok(&["volume", "create", "guarded"])?;
    project.deploy(&[])?.ok()?;
    write("postgres")?;
    let error = project.deploy(&[])?.refused()?;
    ensure!(
        error.contains("of service guard_db") && error.contains("--prune"),
        "{error}"
    );
    project.deploy(&["--prune"])?.ok()?;
    let tasks = swarm::containers(&fixture.cluster, "guard_postgres")?;
    ensure!(tasks.len() == 1 && tasks[0].node == 2, "{tasks:?}");
    fixture.docker(&["stack", "rm", "guard"])?;
    swarm::wait_for_removal(&fixture.cluster, "guard_postgres", DEFAULT_TIMEOUT)?;
    fixture.node(2).docker_ok(&["volume", "rm", "guarded"]).map(drop)
}

fn reports_all_errors_and_changes_nothing(fixture: &Fixture) -> Result<()> {
    let project = Project::new(fixture, "refused")?;
    let file = r#"services:
  good: {image: skep-test, ports: ["8089:80"]}
  private: {image: skep-test, ports: ["192.0.2.1::5432"], pid: host, volumes: ["./bin:/tools"]}
  root: {image: skep-test, privileged: true, labels: {skep.network.egress: none}, networks: [refused]}
  second: {image: skep-test, ports: ["8089:80"]}
  typo: {image: skep-test, labels: {skep.ingress.alow: 10.0.0.0/8}}
  user: {image: skep-test, networks: [refused]}
networks:
  refused: {driver: macvlan}
"#;
    project.write("compose.yaml", file)?;
    let errors = project.deploy(&[])?.refused()?;
    for expected in [
        "services.private.ports: '192.0.2.1::5432/tcp' needs a host port",
        "services.private.pid: not supported",
        "cannot write to this host's files",
        "service refused_root: label skep.network.egress cannot be enforced: a container with skep.privileged",
        "networks.refused: create a macvlan network",
        "service refused_second: port '8089' is already in use by service 'refused_good'",
        "service refused_typo: unknown label skep.ingress.alow",
    ] {
        ensure!(errors.contains(expected), "{errors}");
    }
    ensure!(!errors.contains("refused_user"), "{errors}");
    for kind in ["service", "network"] {
        let names = fixture.docker(&[kind, "ls", "--format", "{{.Name}}"])?;
        ensure!(!names.contains("refused_"), "{names}");
    }
    Ok(())
}

fn deploys_the_example_and_fails_no_request(fixture: &Fixture) -> Result<()> {
    let project = Project::new(fixture, "shop")?;
    let mut copy = Command::new("cp");
    copy.arg("-rT")
        .arg(workspace().join("examples/shop"))
        .arg(&project.directory);
    command::run(&mut copy, DEFAULT_TIMEOUT)?.ok()?;
    project.write("compose.override.yaml", OVERRIDE)?;
    create_postgres_image(fixture)?;
    let label = "com.docker.compose.project=shop";
    fixture
        .node(3)
        .docker_ok(&["volume", "create", "--label", label, "shop_data"])?;

    let first = project.deploy(&[])?;
    first.ok()?;
    let order = [
        "shop_db: 1/1",
        "shop_migrate: creating",
        "shop_migrate: 1/1 completed",
        "shop_web: copying",
    ];
    let order = order.map(|text| first.stderr.find(text));
    ensure!(order[0].is_some() && order.is_sorted(), "{first}");
    let database = swarm::containers(&fixture.cluster, "shop_db")?;
    ensure!(
        first.stderr.contains("starts on node3") && database[0].node == 3,
        "{first}"
    );

    let replies = under_load(fixture, || change_and_roll_back(&project))?;
    let failed: Vec<&Reply> = replies.iter().filter(|reply| !reply.ok).collect();
    println!("    {} requests, {} failed", replies.len(), failed.len());
    ensure!(failed.is_empty(), "{failed:?}");
    let bodies: Vec<&str> = replies.iter().map(|reply| reply.body.trim()).collect();
    ensure!(
        bodies.contains(&"Sale") && bodies.last() == Some(&"Welcome to the shop"),
        "{bodies:?}"
    );
    ensure!(
        swarm::containers(&fixture.cluster, "shop_db")? == database,
        "the database was restarted"
    );
    let constraints = "{{.Spec.TaskTemplate.Placement.Constraints}}";
    let constraints = fixture.docker(&["service", "inspect", "--format", constraints, "shop_db"])?;
    ensure!(constraints == "[]", "{constraints}");
    remove_example(fixture)
}

fn change_and_roll_back(project: &Project) -> Result<()> {
    let fixture = project.fixture;
    let api_key = || {
        let tasks = swarm::containers(&fixture.cluster, "shop_web")?;
        let task = tasks.first().context("no task runs")?;
        fixture
            .node(task.node)
            .docker_ok(&["exec", &task.name, "cat", "/run/secrets/api_key"])
    };
    project.write("web/index.html", "Sale")?;
    project.write(".env", "PORT=8088\nAPI_KEY='$2y$10$new'\nDB_PASSWORD=change-me\n")?;
    project.write("schema.sql", "ALTER TABLE order_typo ADD price int;")?;
    let failed = project.deploy(&[])?;
    let errors = failed.refused()?;
    for expected in [
        "Not deployed: shop_web",
        "non-zero exit (3)",
        r#""order_typo" does not exist"#,
    ] {
        ensure!(errors.contains(expected), "{failed}");
    }
    ensure!(
        failed.stdout.contains("~ secret shop_api_key") && api_key()? == "change-me",
        "{failed}"
    );

    project.write("schema.sql", "ALTER TABLE orders ADD price int;")?;
    let changes = project.deploy(&["--no-build"])?.ok()?;
    for expected in [
        "new content of secret shop_api_key",
        "new build of shop-web:latest",
    ] {
        ensure!(changes.contains(expected), "{changes}");
    }
    ensure!(!changes.contains("~ service shop_db"), "{changes}");
    let has_key = |wanted: &str| {
        until("the secret's content", DEFAULT_TIMEOUT, || {
            Ok((api_key()? == wanted).then_some(()))
        })
    };
    has_key("$2y$10$new")?;

    fixture.docker(&["service", "rollback", "--detach", "shop_web"])?;
    wait_for_status(fixture, "shop_web", "rollback_completed")?;
    has_key("change-me").map(drop)
}

/// Sends requests to the example's port, in rounds, until a round has begun after `work`.
fn under_load(fixture: &Fixture, work: impl FnOnce() -> Result<()>) -> Result<Vec<Reply>> {
    let url = format!("http://{}:8088/", fixture.node(2).address());
    let is_done = AtomicBool::new(false);
    let send = || {
        let mut replies = Vec::new();
        loop {
            let is_last = is_done.load(Ordering::SeqCst);
            let client = &fixture.cluster.client;
            let round = client.start_get(&url, 50, Duration::from_millis(20), Duration::from_secs(10))?;
            replies.extend(round.finish()?);
            if is_last {
                return Ok(replies);
            }
        }
    };
    fixture.node(1).wait_until_all_applied()?;
    std::thread::scope(|scope| {
        let sender = scope.spawn(send);
        let result = work();
        is_done.store(true, Ordering::SeqCst);
        result.and(sender.join().unwrap_or_else(|_| bail!("the sender panicked")))
    })
}

fn create_postgres_image(fixture: &Fixture) -> Result<()> {
    images::import_databases(&fixture.cluster.nodes)?;
    for node in &fixture.cluster.nodes {
        let run = [
            "run",
            "--name",
            "stand-in",
            "--network",
            "none",
            "--user",
            "root",
            "databases",
        ];
        node.engine(&[&run[..], &["sh", "-ec", POSTGRES]].concat())?
            .ok()?;
        let changes = [
            "--change",
            r#"CMD ["start"]"#,
            "--change",
            "USER nobody",
            "--change",
            "STOPSIGNAL SIGINT",
        ];
        node.engine(&[&["commit"], &changes[..], &["stand-in", "postgres:17"]].concat())?
            .ok()?;
        node.engine(&["rm", "stand-in"])?.ok()?;
    }
    Ok(())
}

fn remove_example(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["stack", "rm", "shop"])?;
    for service in ["shop_web", "shop_migrate", "shop_db"] {
        swarm::wait_for_removal(&fixture.cluster, service, DEFAULT_TIMEOUT)?;
    }
    until("the removal of the volume", DEFAULT_TIMEOUT, || {
        fixture.node(1).skep(&["volume", "rm", "shop_data"]).map(Some)
    })?;
    fixture.node(1).engine(&["image", "rm", "shop-web"])?.ok()?;
    for node in &fixture.cluster.nodes {
        node.engine(&["image", "rm", "postgres:17", "databases"])?.ok()?;
    }
    Ok(())
}
