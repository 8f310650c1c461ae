//! Tests that the rules of Docker's `ExecStartPost` apply to the routing mesh from the boot on. One machine.

use anyhow::{Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Machines, until};

use super::docker_stop::wait_for;
use super::{DEFAULT_TIMEOUT, install};

pub const TESTS: &[Test<Machines>] = &[slow("the_mesh_waits_for_dockers_rules_after_a_boot", run)];

/// While the file `hold` exists, Docker's start waits before it closes port 8081.
const SET_UP: &str = r#"mkdir -p /etc/systemd/system/docker.service.d; cat >/etc/systemd/system/docker.service.d/rules.conf <<END
[Service]
ExecStartPost=/bin/sh -c 'while [ -e /root/hold ]; do sleep 0.2; done; iptables -I DOCKER-USER -p tcp --dport 8081 -j REJECT'
END
systemctl daemon-reload; systemctl reset-failed docker; systemctl restart docker; docker swarm init
docker service create --quiet --no-resolve-image --name web --publish 8080:80 --publish 8081:80 skep-test
touch /root/hold /run/first-boot"#;

fn run(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    let is_open = |port: u16| -> Result<bool> {
        Ok(machines
            .client
            .get(&format!("http://{}:{port}/", machine.address()), 1)?[0]
            .ok)
    };
    let expect_rules = || {
        until("the open port", DEFAULT_TIMEOUT, || {
            let is_leaking = is_open(8081)?;
            Ok((is_leaking || is_open(8080)?).then_some(is_leaking))
        })
        .and_then(|(is_leaking, _)| {
            ensure!(!is_leaking, "a blocked client connects");
            Ok(())
        })
    };
    machine.upgrade_docker()?;
    install(machine, "/root/skep.deb")?;
    machine.sh(SET_UP)?;
    expect_rules()?;

    std::thread::scope(|scope| {
        // The boot ends only with Docker's start.
        let reboot = scope.spawn(|| machine.reboot());
        wait_for(
            machine,
            "test ! -e /run/first-boot; docker run --rm --network host busybox wget -O- http://127.0.0.1:8080/",
        )?;
        ensure!(
            !is_open(8081)?,
            "a blocked client connects before Docker's rules exist"
        );
        wait_for(machine, "skep status | grep 'until Docker has started'")?;
        machine.sh("rm /root/hold")?;
        reboot
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    expect_rules()?;

    machine.sh("touch /root/hold; systemctl restart --no-block docker; sleep 1; systemctl restart skep")?;
    wait_for(machine, "skep net drops | grep -e REASON -e 'no packet'")?;
    expect_rules()?;
    machine
        .sh("systemctl is-active docker | grep activating; rm /root/hold")
        .map(drop)
}
