//! Runs a swarm with the programs of `cargo install`, on one machine that has neither a clone nor Rust.
//! `SKEP_CARGO_INSTALLED` names their directory.

use std::path::Path;

use anyhow::{Result, ensure};
use skep_tests::machines::Machines;
use skep_tests::suite::{self, Test, slow};
use skep_tests::{swarm, until};

use super::DEFAULT_TIMEOUT;

const NAME: &str = "cargo_install_gives_programs_that_run_a_swarm";
pub const TESTS: &[Test<Machines>] = &[slow(NAME, runs_a_swarm)];

const BIN: &str = "/root/.cargo/bin";
const DEPLOY: &str = "set -e
docker swarm init
docker network create --driver overlay public
docker service create --quiet --name web --network public --publish 8080:80 \\
  --label skep.http.port=80 --label 'skep.http.routers.web.rule=PathPrefix(`/`)' skep-test
skep gateway on";
/// Prints each file of the package that is not installed as the package has it. Programs and the manual differ.
const COMPARE_WITH_PACKAGE: &str = "set -e
dpkg-deb --extract /root/skep.deb /root/package; cd /root/package
find . -type f ! -path './usr/share/doc/*' ! -path './usr/share/man/*' | while read -r file; do
  [ \"$(stat -c '%a %U' $file)\" = \"$(stat -c '%a %U' /$file)\" ] || echo $file
  case $file in ./usr/bin/* | ./usr/lib/skep/*) ;; *) cmp -s $file /$file || echo $file ;; esac
done";

fn runs_a_swarm(machines: &Machines) -> Result<()> {
    let Some(programs) = std::env::var_os("SKEP_CARGO_INSTALLED") else {
        return suite::skip(NAME, "it needs a clone with its history");
    };
    let machine = machines.machine(1);
    machine.sh(&format!("mkdir -p {BIN}"))?;
    for name in ["skep", "skep-gateway", "skep-migrate", "skep-volume-worker"] {
        machine.put(&Path::new(&programs).join(name), &format!("{BIN}/{name}"))?;
    }
    let version = machine.sh(&format!("chmod +x {BIN}/*; {BIN}/skep --version"))?;
    ensure!(version.contains("-dev.20"), "{version} names no commit");

    // The package's programs stand for those of another commit.
    machine.sh(&format!(
        "dpkg-deb --extract /root/skep.deb /root/mixed; cp {BIN}/skep /root/mixed/usr/bin/"
    ))?;
    let refusal = machine.run(&["/root/mixed/usr/bin/skep", "install"])?.stderr;
    ensure!(refusal.contains("does not belong to this version"), "{refusal}");
    machine.sh("test ! -e /usr/bin/skep")?;

    machine.sh(&format!("umask 077; {BIN}/skep install"))?;
    let differing = machine.sh(COMPARE_WITH_PACKAGE)?;
    ensure!(differing.is_empty(), "not as in the package: {differing}");
    machine.sh(DEPLOY)?;
    serves(machines)?;

    // A second installation is an upgrade. The service needs nothing in cargo's directory.
    machine.sh(&format!(
        "{BIN}/skep install && rm -r {BIN} && systemctl restart skep"
    ))?;
    swarm::wait_for_nodes(machine, 1, DEFAULT_TIMEOUT)?;
    serves(machines)?;

    machine.sh("skep install --purge")?;
    let left =
        machine.sh("find /usr /etc /var/lib -xdev -name '*skep*' ! -path '/var/lib/docker/*' -prune")?;
    ensure!(left.is_empty(), "left after the purge: {left}");
    machine.sh("docker run --rm busybox true").map(drop)
}

/// Waits for a response at the published port, and through the gateway.
fn serves(machines: &Machines) -> Result<()> {
    for port in [8080, 80] {
        let url = format!("http://{}:{port}/", machines.machine(1).address());
        until(&url, DEFAULT_TIMEOUT, || {
            let curl = [
                "curl",
                "--silent",
                "--show-error",
                "--fail",
                "--max-time",
                "10",
                &url,
            ];
            machines.client.exec(&curl)?.ok().map(Some)
        })?;
    }
    Ok(())
}
