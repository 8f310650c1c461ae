//! Tests `skep migrate run`, `status` and `undo` on a machine that is a one-node Docker swarm: rules in
//! `DOCKER-USER` block the move, leftovers of Docker's Swarm mode and a power cut in the middle do no harm,
//! and the way back takes later changes along. Tasks stop gracefully, and pruning deletes nothing that they
//! need.
//! This machine installs Skep from an apt repository (`apt_repository.rs`).

use anyhow::{Context, Result, ensure};
use skep_tests::machines::Machines;
use skep_tests::suite::{Test, slow};
use skep_tests::{Machine, until};

use super::{DEFAULT_TIMEOUT, PRUNE, apt_repository};

pub const TESTS: &[Test<Machines>] = &[slow(
    "one_host_migrates_in_place_and_rolls_back",
    one_host_migrates_in_place_and_rolls_back,
)];

/// Only dockerd's command line names its data root. `slow` needs 11 s for its first stop, and has an
/// anonymous volume. `cleaner` prunes at each start.
const OLD_SWARM: &str = r#"echo 'DOCKER_OPTS="--data-root /var/lib/docker/root"' >>/etc/default/docker
systemctl restart docker; docker load --quiet --input /root/images.tar
printf 'FROM busybox\nENV BUILT=here' | docker build --quiet --tag built -
docker swarm init
printf swordfish | docker secret create key -
docker network create --driver overlay shop
docker run --detach --init --name plain --label plain busybox sleep 100000
printf old | docker secret create token -
docker network create --driver overlay jobs
docker service create --quiet --detach --name gone --replicas 0 busybox
docker service create --quiet --detach --name worker --init --secret token --network jobs busybox sleep 100000
docker service create --quiet --name shop --init --secret key --network shop --restart-delay 1s \
    --mount type=volume,source=shop,target=/data --publish published=8090,target=80,mode=host --publish 8080:80 \
    --no-resolve-image built httpd -f -h /run/secrets
docker exec $(docker ps --quiet --filter name=shop.1) sh -c 'echo kept >/data/file'
docker service create --quiet --detach --no-resolve-image --name slow --stop-grace-period 1m --restart-delay 1s \
    --mount type=volume,source=slow,target=/data --mount type=volume,target=/anonymous busybox sh -c \
    'trap "[ -e /data/stops ] || sleep 11; echo clean >>/data/stops; exit" TERM; echo precious >/anonymous/file; sleep 100000 & wait'
until grep --quiet precious /var/lib/docker/root/volumes/*/_data/file; do sleep 0.1; done
docker service create --quiet --detach --no-resolve-image --name cleaner --mode global --init --restart-delay 1s \
    --mount type=bind,source=/,target=/host,readonly busybox sh -c \
    'chroot /host sh -c "docker volume prune --force; docker image prune --all --force"; exec sleep 100000'
until [ "$(docker service ps --format '{{.CurrentState}}' worker slow cleaner | grep --count ^Running)" = 3 ]; do sleep 0.1; done
iptables -I DOCKER-USER -p tcp --sport 999 -j DROP"#;
const ROOT: &str = "/var/lib/docker/root";

/// Deployments on Skep. A secret and a network return with their old names and other contents.
const CHANGES: &str = r#"docker service rm gone worker
docker secret rm token; printf opensesame | docker secret create token -
until docker network rm jobs; do sleep 0.2; done; docker network create --driver overlay --subnet 10.77.0.0/24 jobs
printf on | docker config create --label a=b mode -
docker service create --quiet --detach --name worker --init --secret token --network jobs busybox sleep 100001
mkdir -p /root/login; echo '{"auths": {"registry.invalid": {"auth": "dXNlcjpwYXNzd29yZA=="}}}' >/root/login/config.json
DOCKER_CONFIG=/root/login docker service create --quiet --detach --no-resolve-image --with-registry-auth --name new --replicas 0 \
    --config mode --network host --label skep.cron.schedule=@daily registry.invalid/new
docker service update --quiet --detach --label-add a=b shop
docker node update --label-add zone=a $(hostname)
docker swarm update --task-history-limit 3"#;
/// What the API shows of these changes.
const CHANGED: &str = "docker service ls --format '{{.Name}}' | sort
docker service inspect --format '{{.Spec.TaskTemplate.ContainerSpec.Args}} {{.Spec.Labels}}' worker shop
docker network inspect --format '{{(index .IPAM.Config 0).Subnet}}' jobs
docker config inspect --format '{{.Spec.Labels}} {{json .Spec.Data}}' mode
docker node inspect --format '{{.Spec.Labels}} {{.Spec.Availability}}' self
docker info --format '{{.Swarm.Cluster.Spec.Orchestration.TaskHistoryRetentionLimit}}'";
const UNDO: &str = "skep migrate undo --yes --accept-loss features,protection";
/// Skep's sealed state during an undo, and its key.
const SEALED_STATE: &str = "/var/lib/docker/root/swarm.from-skep /etc/skep/migrate-undo.key";

/// What dockerd leaves behind when it exits too early, which happens only on some runs.
const LEFT_NAMESPACE: &str = "left=/run/docker/netns/1-leftbehind
touch $left; unshare --net=$left true
ip link add left netns $left type vxlan id 4999 dstport 4789
nsenter --net=$left ip link set left up";
/// Such a rule stays if dockerd is killed. An Engine in Swarm mode can flush the chain when it stops.
const LEFT_RULE: &str = "iptables -t nat -N DOCKER-INGRESS
iptables -t nat -I PREROUTING -m addrtype --dst-type LOCAL -j DOCKER-INGRESS
iptables -t nat -I DOCKER-INGRESS -p tcp --dport 8080 -j DNAT --to-destination 172.18.0.2:8080";

const IDS: &str = "docker info --format '{{.Swarm.Cluster.ID}} {{.Swarm.NodeID}}'";
const RUN: &str = "skep migrate run --yes --allow all";
const DIAGNOSTICS: &str = "exec 2>&1; set +e
docker service ps --no-trunc shop worker slow cleaner; docker ps --all; ls /run/docker/netns
for unit in skep docker; do journalctl --unit $unit --lines 30 --no-pager | cut -c 1-300; done";

#[derive(Clone, Copy, PartialEq)]
enum Swarm {
    Docker,
    Skep,
}

fn one_host_migrates_in_place_and_rolls_back(machines: &Machines) -> Result<()> {
    steps(machines).map_err(|error| {
        let diagnostics = machines.machine(1).sh(DIAGNOSTICS);
        let diagnostics = diagnostics.unwrap_or_else(|error| format!("no evidence: {error:#}"));
        anyhow::anyhow!("{error:#}\n{diagnostics}")
    })
}

fn steps(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    machine.sh(OLD_SWARM)?;
    let ids = machine.sh(IDS)?;
    let output = apt_repository::refuse_a_changed_package_and_install(machine)?;
    ensure!(
        output.contains("This host is in a Docker swarm. `skep migrate plan` shows how to move it."),
        "{output}"
    );
    let refusal = machine.run(&["skep", "migrate", "run", "--yes"])?;
    ensure!(
        refusal.code == 1 && refusal.stderr.contains("use --allow to specify"),
        "{refusal}"
    );
    works(machines, &ids, Swarm::Docker).context("after the refusal")?;

    machine.sh(LEFT_NAMESPACE)?;
    let output = machine.sh(RUN)?;
    check_responds(machines, Swarm::Skep).with_context(|| format!("after the move, which said: {output}"))?;
    let pause = output
        .lines()
        .find(|line| line.starts_with("The pause until all tasks ran was"));
    println!("    {}", pause.with_context(|| output.clone())?);
    let counts = "Services: 5. Secrets: 2. Configs: 0. Tasks that run: 4.";
    ensure!(
        output.matches(counts).count() == 2 && output.contains("1-leftbehind"),
        "{output}"
    );
    // httpd and sleep would ignore the signal, but their init passes it on.
    ensure!(
        output.contains("the containers stop") && output.contains("as at its last start"),
        "{output}"
    );
    works(machines, &ids, Swarm::Skep).context("after the move")?;
    nothing_was_lost(machine, &output).with_context(|| output.clone())?;

    roll_back_with_changes(machine)?;
    stopped_cleanly(machine, 2).context("in undo")?;
    works(machines, &ids, Swarm::Docker).context("after undo")?;

    cut_power_in_the_middle(machine)?;
    machine.sh(&format!("{LEFT_RULE}\n{RUN}"))?;
    let rules = machine.sh("iptables -t nat -S DOCKER-INGRESS")?;
    ensure!(!rules.contains("DNAT"), "a stale rule is left: {rules}");
    works(machines, &ids, Swarm::Skep).context("after the power cut")
}

/// `output` is the output of the first move.
fn nothing_was_lost(machine: &Machine, output: &str) -> Result<()> {
    ensure!(output.contains("All tasks that ran before run again"));
    stopped_cleanly(machine, 1)?;
    let kept = output
        .lines()
        .find_map(|line| line.strip_suffix(" (/anonymous of slow)"));
    let volume = kept
        .and_then(|line| line.split(' ').next_back())
        .context("no anonymous volume is listed")?;
    machine.sh(&format!(
        "docker volume prune --force; grep precious {ROOT}/volumes/{volume}/_data/file
        skep migrate plan {ROOT}/swarm.backup | grep 'service slow'"
    ))?;
    Ok(())
}

fn stopped_cleanly(machine: &Machine, times: usize) -> Result<()> {
    let stops = machine.sh(&format!("cat {ROOT}/volumes/slow/_data/stops"))?;
    ensure!(stops.lines().count() == times, "clean stops: {stops:?}");
    Ok(())
}

/// The first `undo` is killed while it writes into the Docker swarm.
fn roll_back_with_changes(machine: &Machine) -> Result<()> {
    machine.sh(CHANGES)?;
    let changed = machine.sh(CHANGED)?;
    let refusal = machine.run(&["skep", "migrate", "undo", "--yes"])?;
    ensure!(
        refusal.code == 1
            && refusal
                .stdout
                .contains("service new: it no longer runs by the schedule"),
        "{refusal}"
    );
    machine.sh(&format!(
        "mkfifo /root/lines; {UNDO} >/root/lines & exec 3</root/lines
        grep --quiet '^stop service' <&3; kill -9 $!
        ls {SEALED_STATE}; if grep opensesame {SEALED_STATE}; then exit 1; fi"
    ))?;
    let output = machine.sh(UNDO)?;
    ensure!(output.contains("Docker has taken all changes"), "{output}");
    let now = machine.sh(CHANGED)?;
    ensure!(now == changed, "Skep had:\n{changed}\nDocker has:\n{now}");
    machine.sh(&format!("for file in {SEALED_STATE}; do test ! -e $file; done"))?;
    until("the worker has the new secret", DEFAULT_TIMEOUT, || {
        let token =
            machine.sh("docker exec $(docker ps --quiet --filter name=worker.1) cat /run/secrets/token")?;
        Ok((token == "opensesame").then_some(()))
    })?;
    Ok(())
}

/// The command is killed as soon as it has retained the old swarm's state.
fn cut_power_in_the_middle(machine: &Machine) -> Result<()> {
    machine.sh(&format!(
        "{RUN} >/root/said 2>&1 &
        until [ -e {ROOT}/swarm.before-skep ]; do kill -0 $!; sleep 0.02; done; kill -9 $!"
    ))?;
    let is_half_moved = || {
        let status = machine.sh("skep migrate status")?;
        ensure!(status.contains("between Docker Swarm and Skep"), "{status}");
        Ok(())
    };
    // This may collide with a job that the killed command has left to systemd.
    machine.sh("until systemctl stop docker.socket docker.service; do sleep 0.1; done")?;
    is_half_moved().context("while Docker is stopped")?;
    machine.cut_power()?;
    machine.start()?;
    is_half_moved()?;
    machine.sh(PRUNE).map(drop)
}

/// The service responds with its secret. Docker's routing mesh is not used, because it needs IPVS, which some
/// kernels lack.
fn check_responds(machines: &Machines, swarm: Swarm) -> Result<()> {
    let machine = machines.machine(1);
    let ports: &[u16] = match swarm {
        Swarm::Docker => &[8090],
        Swarm::Skep => &[8090, 8080],
    };
    for port in ports {
        let url = format!("http://{}:{port}/key", machine.address());
        let curl = ["curl", "-sSf", "--noproxy", "*", "--max-time", "2", &url];
        // Published ports are open to the host's own processes only inside the machine's cgroup, which
        // nsenter does not join.
        let as_unit = [&["systemd-run", "--quiet", "--wait", "--pipe"], &curl[..]].concat();
        until(&url, DEFAULT_TIMEOUT, || {
            let outside = machines.client.exec(&curl)?.ok().context("from outside")?;
            let inside = machine.run(&as_unit)?.ok().context("from the host")?;
            ensure!(
                outside == "swordfish" && inside == outside,
                "{outside:?}, {inside:?}"
            );
            Ok(Some(()))
        })?;
    }
    Ok(())
}

/// The service responds and has its volume, the plain container runs, and the ids are the old ones.
fn works(machines: &Machines, ids: &str, swarm: Swarm) -> Result<()> {
    check_responds(machines, swarm)?;
    let machine = machines.machine(1);
    let file = machine.sh("docker exec $(docker ps --quiet --filter name=shop.1) cat /data/file")?;
    ensure!(file == "kept", "the volume has {file:?}");
    let version = machine.sh("docker version --format '{{json .Server}}'")?;
    ensure!(version.contains("Skep") == (swarm == Swarm::Skep), "{version}");
    ensure!(machine.sh(IDS)? == ids, "the swarm or the node has another id");
    let holds = machine.sh("docker ps --all --quiet --filter name=skep-hold")?;
    ensure!(holds.is_empty(), "holds are left");
    machine.sh("docker exec plain true").map(drop)
}
