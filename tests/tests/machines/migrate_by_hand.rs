//! Tests moving from Docker Swarm to Skep and back, with the commands in docs/guides/migrate-manually.md.
//! Nothing may change before the user requests it. Secrets, configs and volume data must survive. Purging the
//! package must leave nothing behind.

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::{self, Docker};
use skep_tests::{Machine, until};

use super::inventory::Inventory;
use super::{DEFAULT_TIMEOUT, Fixture, firewall, install};

pub const TO_SKEP: &[Test<Fixture>] = &[slow(
    "installation_leaves_dockers_own_swarm_alone",
    installation_leaves_dockers_own_swarm_alone,
)];

pub const BACK: &[Test<Fixture>] = &[
    slow("a_purge_leaves_nothing_behind", a_purge_leaves_nothing_behind)
        .after("the_vagrant_scripts_make_a_swarm")
        .destructive(),
    slow("dockers_own_swarm_works_again", dockers_own_swarm_works_again)
        .after("a_purge_leaves_nothing_behind")
        .destructive(),
];

/// The page that users follow.
const PAGE: &str = include_str!("../../../docs/guides/migrate-manually.md");

/// The commands of one step of the page, as a script.
fn step(heading: &str) -> Result<String> {
    let start = PAGE
        .find(heading)
        .with_context(|| format!("docs/guides/migrate-manually.md has no {heading:?}"))?;
    let section = PAGE[start + heading.len()..]
        .split("\n## ")
        .next()
        .unwrap_or_default();
    // Continuation lines of a shell command are indented further.
    let lines = section.lines().filter_map(|line| {
        line.strip_prefix("    # ")
            .or_else(|| line.strip_prefix("        "))
    });
    let script: Vec<&str> = lines.collect();
    ensure!(!script.is_empty(), "{heading:?} has no commands");
    Ok(format!("set -e\n{}\n", script.join("\n")))
}

/// A service that writes the secret that it was given to its volume.
const DATABASE: &str = "docker service create --quiet --detach=false --name db --secret password \
    --mount type=volume,source=data,target=/data busybox sh -c 'cat /run/secrets/password >>/data/passwords; sleep 100000'";

/// `docker service create` waits until the task runs, but not until its program has done something.
pub fn passwords(machine: &Machine, expected: &str) -> Result<()> {
    until("the file in the volume", DEFAULT_TIMEOUT, || {
        let text = machine.sh("cat /var/lib/docker/volumes/data/_data/passwords")?;
        // After a power cut, the task has started again and written its own once more.
        let mut words: Vec<&str> = text.split(' ').collect();
        words.dedup();
        ensure!(words.join(" ") == expected, "{text:?}");
        Ok(Some(()))
    })?;
    Ok(())
}

fn task(machine: &Machine) -> Result<String> {
    let id = machine.docker_ok(&["ps", "--quiet", "--no-trunc", "--filter", "name=db.1"])?;
    ensure!(!id.is_empty(), "no task of db runs");
    Ok(id)
}

/// Makes dockerd open its socket itself, and a second one for remote clients, as many guides recommend.
const OWN_SOCKET: &str = r#"mkdir -p /etc/docker /etc/systemd/system/docker.service.d
cat >/etc/docker/daemon.json <<'END'
{
  "hosts": [
    "unix:///var/run/docker.sock",
    "tcp://127.0.0.1:2375"
  ]
}
END
printf '[Service]\nExecStart=\nExecStart=/usr/sbin/dockerd\n' >/etc/systemd/system/docker.service.d/own.conf
systemctl daemon-reload
systemctl reset-failed docker; systemctl restart docker"#;

fn installation_leaves_dockers_own_swarm_alone(fixture: &Fixture) -> Result<()> {
    // Later tests need live-restore on this machine.
    fixture.machine(3).upgrade_docker()?;
    // The inventory must not have the rules and files of the previous Engine.
    fixture.machine(3).reboot()?;
    fixture.machine(3).sh(OWN_SOCKET)?;
    // This Engine creates a table for its first container.
    fixture.machine(3).sh("docker run --rm busybox true")?;
    *fixture.bare.lock() = Some(Inventory::capture(fixture.machine(3))?);
    let machine = fixture.machine(1);
    machine.docker_ok(&["swarm", "init"])?;
    machine.sh("printf 'swarm ' | docker secret create password -")?;
    machine.sh("printf spare | docker secret create unused -; printf on | docker config create mode -")?;
    machine.sh(DATABASE)?;
    passwords(machine, "swarm")?;
    let before = task(machine)?;
    let output = install(machine, "/root/skep.deb")?;
    ensure!(
        output.contains("is in Swarm mode")
            && output.contains("deletes all services")
            && output.contains("migrate-from-swarm.md"),
        "{output}"
    );
    ensure!(task(machine)? == before, "the installation replaced a task");
    expect_unchanged(machine)?;
    until(
        "the agent waits in its migration-only mode",
        DEFAULT_TIMEOUT,
        || {
            let unit = machine.sh("systemctl show --property=StatusText,NRestarts skep.service")?;
            ensure!(
                unit.contains("Docker is in Swarm mode") && unit.contains("NRestarts=0"),
                "{unit}"
            );
            Ok(Some(()))
        },
    )?;
    // Docker's files say it, too.
    machine.sh("systemctl stop docker.socket docker.service && dpkg-reconfigure skep")?;
    expect_unchanged(machine)?;
    machine.sh("systemctl start docker.service")?;
    until("Docker's own task runs again", DEFAULT_TIMEOUT, || {
        task(machine).map(Some)
    })?;
    let output = machine.sh(&format!("cd /root\n{}", step("## 1. Save")?))?;
    ensure!(output.ends_with("2\n2"), "not all secrets were saved: {output}");
    machine.docker_ok(&["swarm", "leave", "--force"])?;
    machine.sh("skep docker-socket on")?;
    Ok(())
}

fn expect_unchanged(machine: &Machine) -> Result<()> {
    let socket = machine.sh("ls /run/docker-engine /etc/docker/daemon.json 2>&1 || true")?;
    ensure!(
        socket.matches("No such file").count() == 2,
        "the installation changed Docker: {socket}"
    );
    Ok(())
}

/// The machine whose user forgets to leave the swarm first.
const STILL_JOINED_MACHINE: usize = 3;

/// Runs the commands with which a user removes Skep from a machine.
fn leave(machine: &Machine) -> Result<()> {
    if machine.number() == STILL_JOINED_MACHINE {
        removal_keeps_a_node(machine)?;
    } else {
        machine.docker_ok(&["swarm", "leave", "--force"])?;
    }
    machine.docker_ok(&["run", "--detach", "--name", "stays", "busybox", "sleep", "100000"])?;
    machine.run(&["apt-get", "purge", "--yes", "skep"])?.ok()?;
    let stays = machine.docker_ok(&["ps", "--filter", "name=stays", "--format", "{{.Status}}"])?;
    ensure!(
        stays.starts_with("Up"),
        "the purge stopped a container: {stays:?}"
    );
    machine.docker_ok(&["rm", "--force", "stays"])?;
    Ok(())
}

fn removal_keeps_a_node(machine: &Machine) -> Result<()> {
    let tasks = || {
        machine.docker_ok(&[
            "ps",
            "--quiet",
            "--no-trunc",
            "--filter",
            "label=com.docker.swarm.task",
        ])
    };
    let before = tasks()?;
    ensure!(!before.is_empty(), "no task runs");
    let output = machine.run(&["apt-get", "remove", "--yes", "skep"])?.ok()?;
    ensure!(output.contains("apt purge skep"), "{output}");
    ensure!(tasks()? == before, "the removal stopped tasks");
    Ok(())
}

fn a_purge_leaves_nothing_behind(fixture: &Fixture) -> Result<()> {
    leave(fixture.machine(STILL_JOINED_MACHINE))?;
    // The others know that it has left.
    swarm::wait_for_nodes(fixture.machine(1), 2, DEFAULT_TIMEOUT)?;
    fixture.machines.on_all(|machine| match machine.number() {
        STILL_JOINED_MACHINE => Ok(()),
        _ => leave(machine),
    })?;
    let bare = fixture.bare.lock();
    let bare = bare
        .as_ref()
        .context("the first test did not look at the machine")?;
    Inventory::capture(fixture.machine(3))?.expect_same(bare)?;
    firewall::expect_rules_removed(fixture)
}

fn dockers_own_swarm_works_again(fixture: &Fixture) -> Result<()> {
    let machine = fixture.machine(1);
    machine.docker_ok(&["swarm", "init"])?;
    let server = machine.docker_ok(&["version", "--format", "{{json .Server}}"])?;
    ensure!(!server.contains("Skep"), "{server}");
    machine.sh("printf back | docker secret create password -")?;
    machine.sh(DATABASE)?;
    passwords(machine, "swarm skep back")
}

/// Brings back what was saved, and deploys the same service in the swarm of Skep, with another secret.
pub fn deploy_database(machine: &Machine) -> Result<()> {
    machine.sh(&format!("cd /root/saved\n{}", step("## 5. Bring")?))?;
    ensure!(machine.sh("cat /root/saved/secrets/password")? == "swarm");
    let secrets = machine.docker_ok(&["secret", "ls", "--format", "{{.Name}}"])?;
    let configs = machine.docker_ok(&["config", "ls", "--format", "{{.Name}}"])?;
    ensure!(
        secrets.contains("password") && secrets.contains("unused") && configs == "mode",
        "{secrets} {configs}"
    );
    machine.docker_ok(&["secret", "rm", "password"])?;
    machine.sh("printf 'skep ' | docker secret create password -")?;
    machine.sh(&DATABASE.replace("--secret", "--constraint node.hostname==machine1 --secret"))?;
    passwords(machine, "swarm skep")
}
