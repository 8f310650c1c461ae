//! A container on an isolated network takes public names. Its neighbours on the node use Docker's resolver,
//! which knows these names.

use anyhow::{Result, ensure};
use skep_tests::network::CLIENT_ADDRESS;
use skep_tests::until;

use super::scene::{NETWORK, Scene, docker};
use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

/// A container's name, and also a public name.
const SHADOWED: &str = "mail.policy.test";
/// An alias of the same container, which is not public.
const PRIVATE: &str = "private.policy.test";
const PLAIN_CLIENT: &str = "plain_client";
const RECORDS: [(&str, &str); 2] = [("A", "203.0.113.14"), ("AAAA", "2001:db8::14")];

pub fn run(fixture: &Fixture) -> Result<()> {
    let dns = format!("--dns {CLIENT_ADDRESS}");
    Scene::run(fixture, &dns, |scene| {
        let start = |options: String| {
            docker(
                fixture,
                &format!("run --detach --network {NETWORK} {options} skep-test"),
            )
        };
        let result = start(format!("--name {SHADOWED} --network-alias {PRIVATE}"))
            .and_then(|_| start(format!("--name {PLAIN_CLIENT} {dns}")))
            .and_then(|_| check(scene));
        let removed = docker(fixture, &format!("rm --force {SHADOWED} {PLAIN_CLIENT}"));
        result.and(removed.map(drop))
    })
}

fn check(scene: &Scene<'_>) -> Result<()> {
    let node = scene.fixture.node(1);
    let table = RECORDS
        .map(|(_, address)| format!("{SHADOWED} {address} "))
        .concat();
    let server = CLIENT_ADDRESS.to_string();
    let _server = scene
        .fixture
        .cluster
        .client
        .start(&["names", &table, "--listen", &server])?;
    node.skep(&["net", "isolate", "on", NETWORK])?;
    node.wait_until_all_applied()?;
    for client in [scene.client.as_str(), PLAIN_CLIENT] {
        for (kind, address) in RECORDS {
            let resolve =
                |name: &str| node.docker(&["exec", client, "skep-testbox", "resolve", name, "--type", kind]);
            let (found, _) = until("a response", DEFAULT_TIMEOUT, || {
                resolve(SHADOWED)?.ok().map(Some)
            })?;
            ensure!(found.contains(address), "{client} resolves {found}");
            let error = resolve(PRIVATE)?.refused()?;
            ensure!(error.contains("NXDOMAIN"), "{client}: {error}");
        }
    }
    Ok(())
}
