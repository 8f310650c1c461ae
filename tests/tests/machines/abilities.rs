//! Checks all that a container can do. A restart of Docker with `live-restore` has broken each of these in some release.

use anyhow::Result;
use skep_tests::{Machine, engine};

use super::docker_stop::wait_for;

/// `plain` has no restart policy, and `a-sidecar` can start only after it.
pub const RUN: &str = "docker network create local; docker network create other
docker volume create --opt type=tmpfs --opt device=tmpfs memory
docker run --detach --init --name plain --network local --add-host host:host-gateway --volume memory:/data \
    --health-cmd 'test ! -e /tmp/sick' --health-interval 1s --health-timeout 5s --health-retries 1 busybox sleep 100000
docker run --detach --init --name a-sidecar --network container:plain busybox sleep 100000";
/// Each line must succeed within the timeout.
pub const ABILITIES: &str = r#"docker exec plain touch /tmp/sick; docker ps --filter health=unhealthy | grep plain
docker exec plain rm -f /tmp/sick; docker ps --filter health=healthy | grep plain
word=$(date +%N); docker exec plain sh -c "echo $word >/proc/1/fd/1"; sleep 0.2; docker logs plain | grep $word
docker exec a-sidecar nslookup -type=a plain | grep 'Name:'
docker exec plain grep -w host /etc/hosts | grep '^[0-9]'
docker run --rm --volume memory:/data busybox touch /data/file; docker exec plain rm /data/file
docker network connect other plain; docker network disconnect other plain
docker exec plain grep 127.0.0.11 /etc/resolv.conf"#;
/// Starts the containers whose end Docker must handle.
pub const RUN_MORTAL: &str = "docker run --detach --init --rm --name brief busybox sleep 100000
docker start phoenix 2>/dev/null || docker run --detach --init --restart always --name phoenix busybox sleep 100000";

/// Upgrades containerd together with dockerd, as Docker's packages do.
///
/// Debian 12's shim stalls if dockerd ends while a health check starts. The next dockerd then never reads that
/// container's output. containerd 1.6.22 removed the lock that causes it.
pub fn upgrade_engine(machine: &Machine) -> Result<()> {
    machine.sh("systemctl stop docker")?;
    for name in ["containerd", "containerd-shim-runc-v2"] {
        machine.put(&engine::programs_dir().join(name), "/root/program")?;
        machine.sh(&format!("install /root/program $(command -v {name})"))?;
    }
    machine.sh("systemctl restart containerd")?;
    machine.upgrade_docker()
}

pub fn expect_abilities(machine: &Machine) -> Result<()> {
    ABILITIES.lines().try_for_each(|line| wait_for(machine, line))
}

/// Docker must restart `phoenix`, and remove `brief`.
pub fn expect_handled_exits(machine: &Machine) -> Result<()> {
    let pid = "docker inspect --format '{{.State.Pid}}' phoenix | grep -vx 0";
    wait_for(machine, pid)?;
    let before = machine.sh(pid)?;
    machine.sh(&format!("kill -9 {before}; docker kill brief || true"))?;
    wait_for(machine, &format!("{pid} | grep -vx {before}"))?;
    wait_for(machine, "! docker ps --all --format '{{.Names}}' | grep -x brief")
}
