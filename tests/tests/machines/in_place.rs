//! Tests `skep migrate run`, `status` and `undo` on a machine that is a one-node Docker swarm: rules in `DOCKER-USER` block the move,
//! a power cut in the middle does no harm, and the way back works.

use anyhow::{Result, ensure};
use skep_tests::suite::Test;
use skep_tests::{Machine, until};

use super::{PATIENCE, Stage, install};

pub const TESTS: &[Test<Stage>] = &[(
    "one_host_moves_in_place_and_back",
    one_host_moves_in_place_and_back,
)];

const OLD_SWARM: &str = "docker swarm init
printf swordfish | docker secret create key -
docker network create --driver overlay shop
docker run --detach --init --name plain busybox sleep 100000
docker service create --quiet --name shop --init --secret key --network shop --restart-delay 1s \
    --mount type=volume,source=shop,target=/data --publish published=8090,target=80,mode=host \
    busybox httpd -f -h /run/secrets
docker exec $(docker ps --quiet --filter name=shop.1) sh -c 'echo kept >/data/file'
iptables -I DOCKER-USER -s 203.0.113.0/24 -j DROP";
const IDS: &str = "docker info --format '{{.Swarm.Cluster.ID}} {{.Swarm.NodeID}}'";

/// The service answers with its secret and has its volume, the plain container runs, and the swarm is Skep's or Docker's.
fn works(machine: &Machine, ids: &str, is_skep: bool) -> Result<()> {
    until("the service", PATIENCE, || {
        let key = machine.sh(&format!(
            "curl -sSf --max-time 2 http://{}:8090/key",
            machine.address()
        ))?;
        let file = machine.sh("docker exec $(docker ps --quiet --filter name=shop.1) cat /data/file")?;
        ensure!(key == "swordfish" && file == "kept", "{key:?}, {file:?}");
        Ok(Some(()))
    })?;
    let version = machine.sh("docker version --format '{{json .Server}}'")?;
    ensure!(version.contains("Skep") == is_skep, "{version}");
    ensure!(machine.sh(IDS)? == ids, "the swarm or the node has another id");
    machine.sh("docker exec plain true").map(drop)
}

fn one_host_moves_in_place_and_back(stage: &Stage) -> Result<()> {
    let machine = stage.machine(2);
    machine.sh(OLD_SWARM)?;
    let ids = machine.sh(IDS)?;
    let said = install(machine, "/root/skep.deb")?;
    ensure!(
        said.contains("`skep migrate plan` shows how to move it"),
        "{said}"
    );
    let refusal = machine.run(&["skep", "migrate", "run", "--yes"])?;
    ensure!(
        refusal.code == 1 && refusal.stderr.contains("say with --allow"),
        "{refusal}"
    );
    works(machine, &ids, false)?;

    let run = "skep migrate run --yes --allow all";
    let said = machine.sh(run)?;
    ensure!(said.contains("Services: 1. Secrets: 1."), "{said}");
    works(machine, &ids, true)?;
    machine.sh("skep migrate undo --yes")?;
    works(machine, &ids, false)?;

    // The command is killed as soon as it has set the old swarm aside.
    machine.sh(&format!(
        "{run} >/root/said 2>&1 &
        until [ -e /var/lib/docker/swarm.before-skep ]; do kill -0 $!; sleep 0.02; done; kill -9 $!"
    ))?;
    machine.cut_power()?;
    machine.start()?;
    let status = machine.sh("skep migrate status")?;
    ensure!(status.contains("between Docker Swarm and Skep"), "{status}");
    machine.sh(&format!("{run}; docker start plain"))?;
    works(machine, &ids, true)
}
