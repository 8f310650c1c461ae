//! Saves and restores the volumes of PostgreSQL (under pgbench), SQLite, Redis and a counting writer. After
//! each restore, every database passes its own check and has each commit that it confirmed before the backup
//! began.
//!
//! CI uses a directory as the repository. If `SKEP_WEED` names the program `weed` of SeaweedFS, a second test
//! uses its S3 server, kills processes in the middle of a freeze and of a restore, and loses a node. That
//! test leaves the cluster with two nodes.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use skep_tests::health::{Repair, check_fault_among_others, wait_for_fault};
use skep_tests::{Node, command, swarm, wait};

use super::fixture::{DATABASES, Fixture};

/// A backup takes a few seconds of processor time, but minutes on a machine with a high load.
pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(400);
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);
const S3_SECRET: &str = "secret-of-the-s3-key";

pub fn skep(node: &Node, words: &str) -> Result<String> {
    command::run(
        &mut node.skep_command(&words.split(' ').collect::<Vec<_>>())?,
        BACKUP_TIMEOUT,
    )?
    .ok()
}

pub fn refusal(node: &Node, words: &str, expected: &str) -> Result<()> {
    let output = node
        .skep_output(&words.split(' ').collect::<Vec<_>>())?
        .refused()?;
    ensure!(output.contains(expected), "{output}");
    Ok(())
}

pub fn wait_for_text(words: &str, query: impl Fn() -> Result<String>) -> Result<()> {
    let found = wait::every(POLL_INTERVAL, words, BACKUP_TIMEOUT, || {
        let output = query()?;
        ensure!(output.contains(words), "{output}");
        Ok(Some(()))
    });
    found.map(drop)
}

/// Returns all problems with their advice. Without `--all`, only those that fit on one screen are printed.
pub fn status(node: &Node) -> Result<String> {
    let output = node.skep_output(&["status", "--all"])?.stdout;
    Ok(output.split("\n\n").next().unwrap_or_default().to_string())
}

/// Writes the password that `skep volume backup on` has shown into a file that all nodes can read, and
/// returns its path.
fn save_password(fixture: &Fixture, output: &str) -> Result<String> {
    let password = output
        .lines()
        .find_map(|line| line.strip_prefix("    "))
        .context("no password")?;
    let file = fixture.shared("password");
    fs::write(&file, password)?;
    Ok(file)
}

pub fn in_directory(fixture: &Fixture) -> Result<()> {
    let (primary, other) = fixture.source_and_target()?;
    let repository = fixture.shared("repository");
    let away = fixture.shared("away");
    let before = fixture.confirmed()?;
    let password = save_password(fixture, &skep(other, &format!("volume backup on {repository}"))?)?;
    let result = (|| {
        let confirm = format!("volume backup password confirm --password-file {password}");
        let confirm = || skep(primary, &confirm).map(drop);
        check_fault_among_others(
            primary,
            "not confirmed that the backup password",
            Repair::By(&confirm),
        )?;
        let key = fixture.shared("key");
        fs::write(&key, skep(primary, "backup --show-key")?)?;
        skep(primary, &format!("backup --confirm-key --key-file {key}"))?;
        wait_for_text("frozen for", || skep(other, "volume job ls"))?;
        let listed = skep(other, "volume ls")?;
        ensure!(listed.matches(" ago").count() == DATABASES.len(), "{listed}");
        ensure!(!status(primary)?.contains("backup"), "{}", status(primary)?);

        let restic = format!(
            "restic --no-cache --repo {repository} --password-file {password} dump latest /volumes/counter/dump"
        );
        let dump = other.exec(&["sh", "-c", &restic])?.ok()?;
        ensure!(dump.lines().count() as u64 >= before[3], "{dump}");

        refusal(other, "volume restore postgres", "nothing was changed")?;
        let restored = skep(other, "volume restore postgres --yes")?;
        ensure!(
            restored.matches(".replaced-").count() == DATABASES.len(),
            "{restored}"
        );
        fixture.check_rolled_back_to(&before, primary)?;

        // While the repository is away, the service goes on, but does not start on empty volumes.
        fs::rename(&repository, &away)?;
        refusal(other, "volume backup create postgres", "finds no repository")?;
        wait_for_fault(other, "the last backup of counter, postgres, redis, sqlite")?;
        other.docker_ok(&["service", "scale", "--detach", "db=0"])?;
        wait::every(
            POLL_INTERVAL,
            "the removal of the volumes",
            BACKUP_TIMEOUT,
            || {
                primary
                    .engine(&[&["volume", "rm", "--force"], &DATABASES[..]].concat())?
                    .ok()
                    .map(Some)
            },
        )?;
        other.docker_ok(&["service", "scale", "--detach", "db=1"])?;
        wait_for_text("cannot restore volume", || {
            other.docker_ok(&["service", "ps", "--no-trunc", "db"])
        })?;
        fs::rename(&away, &repository)?;
        fixture.check_rolled_back_to(&before, primary)?;
        let choose = format!("volume choose postgres node:{} --yes", primary.name());
        let choose = || skep(other, &choose).map(drop);
        let restored = format!("volume postgres on {} was restored", primary.name());
        check_fault_among_others(other, &restored, Repair::By(&choose))?;
        fixture.check_leftovers(primary)?;
        anonymous_volume_is_reported(other)?;
        replace_lost(fixture, other, &repository)
    })();
    result.and(skep(other, "volume backup off").map(drop))
}

/// A `VOLUME` below a named volume stays anonymous if the image has files there.
fn anonymous_volume_is_reported(node: &Node) -> Result<()> {
    let docker = |line: &str| node.docker_ok(&line.split(' ').collect::<Vec<_>>());
    node.engine(&[
        "run",
        "--network=none",
        "--name=template",
        "busybox",
        "mkdir",
        "-p",
        "/app/data/shipped",
    ])?
    .ok()?;
    node.engine(&["commit", "--change", "VOLUME /app/data", "template", "nested"])?
        .ok()?;
    node.engine(&["rm", "template"])?.ok()?;
    docker(&format!(
        "service create --quiet --detach --no-resolve-image --init --name nested --constraint node.hostname=={} \
        --mount src=app,dst=/app nested sleep 1000",
        node.name()
    ))?;
    wait_for_text("keeps /app/data in an anonymous volume", || status(node))?;
    docker("service rm nested")?;
    // Once the volume is gone, the managers may delete its record by themselves.
    refusal(node, "volume forget app", "--yes")?;
    skep(node, "volume forget --yes app")?;
    wait::every(POLL_INTERVAL, "the removal of the volume", BACKUP_TIMEOUT, || {
        node.engine(&["volume", "rm", "app"])?.ok().map(Some)
    })?;
    Ok(())
}

/// Only `--replace-lost` creates a new repository in place of a lost one.
fn replace_lost(fixture: &Fixture, node: &Node, repository: &str) -> Result<()> {
    fs::remove_dir_all(repository)?;
    let set = format!("volume backup on {repository} --schedule off");
    refusal(node, &set, "add --replace-lost")?;
    ensure!(
        !fs::exists(repository)?,
        "the refused command has written to the repository"
    );
    let password = save_password(fixture, &skep(node, &format!("{set} --replace-lost"))?)?;
    skep(
        node,
        &format!("volume backup password confirm --password-file {password}"),
    )?;
    // The swarm's key opens the new repository, and the old backups no longer count.
    let backups = skep(node, "volume backup ls")?;
    let volumes = skep(node, "volume ls")?;
    ensure!(backups.contains("no such backup"), "{backups}");
    ensure!(!volumes.contains(" ago"), "{volumes}");
    Ok(())
}

pub fn in_s3(fixture: &Fixture) -> Result<()> {
    let (primary, server) = fixture.source_and_target()?;
    let dir = fixture.shared("s3");
    let weed = std::env::var("SKEP_WEED")?;
    fs::create_dir_all(&dir)?;
    let keys = json!([{"accessKey": "admin", "secretKey": S3_SECRET}]);
    let config = json!({"identities": [{"name": "admin", "credentials": keys, "actions": ["Admin"]}]});
    fs::write(format!("{dir}/s3.json"), config.to_string())?;
    let start = format!(
        "cd {dir}; exec {weed} mini -dir=. -ip=127.0.0.1 -s3.config=s3.json -webdav=false -admin.ui=false >log 2>&1"
    );
    let _server = server.start_program(&["sh", "-c", &start])?;
    let endpoint = format!("http://{}:8333", server.address());
    let put = |query: &str, body: &str| {
        let user = format!("admin:{S3_SECRET}");
        let url = format!("{endpoint}/swarm{query}");
        let signed = ["curl", "-fsS", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", &user];
        let request = [
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            "-XPUT",
            "-d",
            body,
            &url,
        ];
        server.exec(&[&signed[..], &request].concat())?.ok()
    };
    wait::every(POLL_INTERVAL, "the bucket", BACKUP_TIMEOUT, || {
        put("", "").map(Some)
    })?;
    let set_repository = |secret: &str| {
        let mut set = server.skep_command(&[
            "volume",
            "backup",
            "on",
            "s3://swarm/a/b",
            "--endpoint",
            &endpoint,
            "--schedule",
            "off",
        ])?;
        command::run(
            set.env("AWS_ACCESS_KEY_ID", "admin")
                .env("AWS_SECRET_ACCESS_KEY", secret),
            BACKUP_TIMEOUT,
        )
    };
    let refused = set_repository("wrong")?.refused()?;
    ensure!(refused.contains("the secret key is wrong"), "{refused}");
    save_password(fixture, &set_repository(S3_SECRET)?.ok()?)?;
    let password = save_password(fixture, &skep(server, "volume backup password create")?)?;
    skep(
        server,
        &format!("volume backup password confirm --password-file {password}"),
    )?;
    kill_during_freeze(fixture, primary, server)?;
    println!("    {}", skep(server, "volume backup prune")?);

    let rule = json!({"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::swarm/*"});
    put(
        "?policy=",
        &json!({"Version": "2012-10-17", "Statement": [rule]}).to_string(),
    )?;
    let limited = set_repository(S3_SECRET)?.ok()?;
    ensure!(limited.contains("may not delete"), "{limited}");
    wait_for_text("may not delete", || skep(server, "volume backup prune"))?;
    let before = fixture.confirmed()?;
    println!("    {}", skep(server, "volume backup create postgres")?);
    let keys = format!("AWS_ACCESS_KEY_ID=admin AWS_SECRET_ACCESS_KEY={S3_SECRET}");
    let restic = format!(
        "{keys} restic --no-cache --repo s3:{endpoint}/swarm/a/b --password-file {password} check --read-data"
    );
    server.exec(&["sh", "-c", &restic])?.ok()?;
    wait_for_text("passed", || skep(server, "volume backup test postgres"))?;

    fs::write(fixture.shared("hold"), "")?;
    skep(server, "volume restore postgres --yes --detach")?;
    wait_for_text("swapping", || skep(server, "volume job ls"))?;
    primary.stop_agent(Signal::SIGKILL)?;
    fs::remove_file(fixture.shared("hold"))?;
    primary.start_agent()?;
    fixture.check_rolled_back_to(&before, primary)?;
    fixture.check_leftovers(primary)?;
    let search = format!(
        "grep -rl {S3_SECRET} /var/lib/skep /run/skep {}",
        primary.log("agent").parent().context("no logs")?.display()
    );
    let found = primary.exec(&["sh", "-c", &search])?.stdout;
    ensure!(found.is_empty(), "the secret is in {found}");

    swarm::demote(server, primary, BACKUP_TIMEOUT)?;
    primary.kill()?;
    server.docker_ok(&["node", "rm", "--force", primary.name()])?;
    fixture
        .check_rolled_back_to(&before, fixture.task_node()?)
        .map(drop)
}

/// Kills the agent, the guard, and then both, while the task is frozen. The task goes on each time.
fn kill_during_freeze(fixture: &Fixture, primary: &Node, other: &Node) -> Result<()> {
    for (kills_agent, kills_guard) in [(true, false), (false, true), (true, true)] {
        let agent = if kills_agent {
            "$(ps -o ppid= -p $guard)"
        } else {
            ""
        };
        let script = format!(
            "until [ -s /run/skep/frozen ] && grep -qx 'FROZEN\\|1' $(cat /run/skep/frozen); do sleep 0.005; done
             guard=$(pgrep -f '^skep volume freeze'); victims=\"{agent} {}\"; kill -9 $victims
             for pid in $victims; do while [ -e /proc/$pid ]; do sleep 0.05; done; done",
            if kills_guard { "$guard" } else { "" }
        );
        skep(other, "volume backup create postgres --detach")?;
        primary.exec(&["sh", "-ec", &script])?.ok()?;
        if kills_agent {
            let before = fixture.confirmed()?;
            wait::every(POLL_INTERVAL, "commits without the agent", BACKUP_TIMEOUT, || {
                Ok((kills_guard || fixture.confirmed()?[3] > before[3] + 1).then_some(()))
            })?;
            primary.start_agent()?;
        }
        fixture.check_service(primary)?;
        wait::every(POLL_INTERVAL, "the end of the backup", BACKUP_TIMEOUT, || {
            let all: Value = serde_json::from_str(&skep(other, "volume job ls --format json")?)?;
            let jobs = all["jobs"].as_array().context("no list of jobs")?;
            Ok(jobs.iter().all(|job| job["is_open"] == false).then_some(()))
        })?;
        swarm::wait_for_nodes(other, 3, BACKUP_TIMEOUT)?;
    }
    println!("{}", skep(other, "volume job ls")?);
    Ok(())
}
