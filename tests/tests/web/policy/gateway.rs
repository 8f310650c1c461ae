//! Tests network policy for connections from and to the gateway.

use anyhow::{Context, Result, ensure};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::until;

use super::{DEFAULT_TIMEOUT, Fixture, NETWORK, SITE, Stacks};

pub fn policy_applies_to_the_gateway(fixture: &Fixture) -> Result<()> {
    let result = Stacks::create(fixture).and_then(|stacks| {
        fixture.wait_for(SITE, 200)?;
        let gateways = swarm::containers(&fixture.cluster, "skep-gateway")?;
        check_routed_ports(&stacks, &gateways).context("routed ports")?;
        check_tunnel(&stacks, &gateways).context("a tunnel")?;
        check_proxy_list(&stacks)
    });
    let removed = swarm::remove(&fixture.cluster, &["shop_web", "shop_db", "blog_web", "edge"]);
    let removed = removed.and_then(|()| fixture.docker(&["network", "rm", NETWORK]).map(drop));
    result.and(removed)
}

/// No service has rules. Only `shop_web` has a route.
fn check_routed_ports(stacks: &Stacks<'_>, gateways: &[TaskContainer]) -> Result<()> {
    let targets = [
        (stacks.address(&stacks.web, NETWORK)?, ""),
        (stacks.address(&stacks.db, NETWORK)?, "refused"),
        (stacks.db_vip()?, "refused"),
    ];
    for gateway in gateways {
        until("the gateway to join the network", DEFAULT_TIMEOUT, || {
            let address = stacks.address(gateway, NETWORK)?;
            Ok(address.parse::<std::net::IpAddr>().ok())
        })?;
        for (target, expected) in &targets {
            let error = stacks.fixture.request_as_gateway(gateway, target)?.error;
            ensure!(error == *expected, "node {} to {target}: {error:?}", gateway.node);
        }
    }
    Ok(())
}

/// `edge` acts as a tunnel such as cloudflared.
fn check_tunnel(stacks: &Stacks<'_>, gateways: &[TaskContainer]) -> Result<()> {
    stacks.set_label("shop_web", "skep.http.routers.policy.rule=PathPrefix(`/`)")?;
    stacks.set_label("edge", "skep.network.egress=skep-gateway")?;
    stacks.skep(&format!("net isolate on {NETWORK}"))?;
    stacks.fixture.wait_for("http://any.policy.test/", 200)?;
    stacks.assert_allowed(&stacks.proxy, "skep-gateway:8080")?;
    ensure!(
        !stacks.resolves(&stacks.blog, "skep-gateway")?,
        "the name is visible"
    );
    for gateway in gateways {
        let target = format!("{}:8080", stacks.address(gateway, NETWORK)?);
        stacks.assert_allowed(&stacks.proxy, &target)?;
        stacks.assert_refused(&stacks.blog, &target)?;
    }
    Ok(())
}

fn check_proxy_list(stacks: &Stacks<'_>) -> Result<()> {
    for (options, expected) in [
        ("--proxy edge", "edge"),
        ("--proxy blog_web --proxy blog_web", "blog_web and edge"),
        ("--no-proxy --proxy shop_web", "shop_web"),
    ] {
        let output = stacks.skep(&format!("net isolate on {NETWORK} {options}"))?;
        ensure!(
            output.contains(&format!("the gateway and {expected} can")),
            "{output}"
        );
    }
    Ok(())
}
