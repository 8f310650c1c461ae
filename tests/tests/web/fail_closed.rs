//! Tests that a mistake in a label, a removed service or a restart of the gateway never opens what was
//! protected.

use anyhow::{Result, ensure};
use skep_tests::health::{Repair, check_fault, check_fault_among_others};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::swarm;

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate("a_wrong_label_fails_closed", a_wrong_label_fails_closed),
    gate("an_invalid_rule_fails_closed", an_invalid_rule_fails_closed),
    slow(
        "a_removed_auth_service_fails_closed",
        a_removed_auth_service_fails_closed,
    ),
    slow("hostname_is_scoped_to_its_stack", hostname_is_scoped_to_its_stack),
    slow("off_and_on_keeps_routes_closed", off_and_on_keeps_routes_closed),
    slow(
        "a_new_gateway_hides_what_traefik_hid",
        a_new_gateway_hides_what_traefik_hid,
    ),
];

const CREATE: &str = "service create --detach --no-resolve-image";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn a_wrong_label_fails_closed(fixture: &Fixture) -> Result<()> {
    let create = |options: &str| format!("{CREATE} --replicas 0 {options} skep-test");
    for (command, expected) in [
        (
            create("--label skep.ingres.allow=10.0.0.0/8"),
            "did you mean skep.ingress.allow?",
        ),
        (
            create("--container-label skep.ingress.allow=10.0.0.0/8"),
            "deploy.labels",
        ),
        (
            create("--label skep.http.routers.a.middleware=auth"),
            "skep.http.routers.a.middlewares?",
        ),
        (
            create("--mount src=a,dst=/a,volume-label=skep.volume.backup=true"),
            "no effect on a volume",
        ),
        (
            "service update --detach --label-add skep.gateway.strikt=true skep-gateway".into(),
            "skep.gateway.strict?",
        ),
        (
            "create --label skep.ingress.allow=10.0.0.0/8 skep-test".into(),
            "no effect on a plain container",
        ),
        (
            "network create -d overlay --label skep.network.encrypt=true safe".into(),
            "belongs on the swarm",
        ),
        (
            "volume create --label skep.volume.backup=true".into(),
            "belongs on a service",
        ),
        (
            "node update --label-add skep.dns.adress=192.0.2.1 node2".into(),
            "skep.dns.address?",
        ),
    ] {
        let error = fixture.node(1).docker(&words(&command))?.refused()?;
        ensure!(error.contains(expected), "{command}: {error}");
    }
    fixture.docker(&words(&create(
        "--name outside --container-label traefik.enable=false --label skep.volume.backup-pause=1min",
    )))?;
    let remove = || fixture.remove(&["outside"]);
    check_fault_among_others(
        fixture.node(1),
        "ignores the container label traefik.enable",
        Repair::By(&remove),
    )
}

fn an_invalid_rule_fails_closed(fixture: &Fixture) -> Result<()> {
    let labels = [
        "skep.http.port=80",
        "skep.http.network=public",
        "skep.http.routers.site.rule=Host(`g`)",
        r"skep.http.routers.admin.rule=Host(`g`) && PathRegexp(`^/admin/[\w-.]*`)",
        "skep.http.routers.admin.middlewares=lan",
        "skep.http.middlewares.lan.ipallowlist.sourcerange=203.0.113.0/24",
    ];
    fixture.create("site", 1, &labels, &[])?;
    fixture.wait_for("http://g/", 200)?;
    fixture.wait_for("http://g/admin/x", 403)?;
    let invalid = "skep.http.routers.admin.rule=Host(`g`) && PathRegexp(`^/admin/(`)";
    fixture.docker(&["service", "update", "--detach", "--label-add", invalid, "site"])?;
    fixture.wait_for("http://g/admin/x", 503)?;
    let remove = || fixture.remove(&["site"]);
    check_fault_among_others(
        fixture.node(1),
        "service site: router admin is closed",
        Repair::By(&remove),
    )
}

fn a_removed_auth_service_fails_closed(fixture: &Fixture) -> Result<()> {
    let create = |stack: &str, name: &str, options: &str| {
        fixture.docker(&words(&format!(
            "{CREATE} --name {stack}_{name} --label com.docker.stack.namespace={stack} --network name=public,alias={name} {options} skep-test"
        )))
    };
    for stack in ["own", "guest"] {
        let labels = format!(
            "--label skep.http.port=80 --label skep.http.routers.{stack}.middlewares=auth \
             --label skep.http.middlewares.auth.forwardauth.address=http://auth/"
        );
        create(stack, "web", &labels)?;
    }
    // Without a task, `own_auth` admits nobody. `shared_auth` admits everybody.
    create("own", "auth", "--replicas 0")?;
    create("shared", "auth", "")?;
    swarm::wait_for_replicas(fixture.node(1), "own_web", "1/1", DEFAULT_TIMEOUT)?;
    fixture.wait_for("http://own-web/", 500)?;
    fixture.remove(&["own_auth"])?;
    fixture.wait_for("http://guest-web/", 200)?;
    fixture.wait_for("http://own-web/", 503)?;
    let remove = || fixture.remove(&["own_web", "guest_web", "shared_auth"]);
    check_fault(
        fixture.node(1),
        "service own_web: router own is closed",
        Repair::AdviceThen(&remove),
    )
}

fn hostname_is_scoped_to_its_stack(fixture: &Fixture) -> Result<()> {
    let create = |stack: &str, name: &str, options: &str| {
        let service = format!("{stack}_{name}");
        fixture.docker(&words(&format!(
            "{CREATE} --name {service} --label com.docker.stack.namespace={stack} --network public {options} skep-test"
        )))?;
        swarm::wait_for_replicas(fixture.node(1), &service, "1/1", DEFAULT_TIMEOUT)
    };
    create("home", "auth", "--hostname sso.home.test")?;
    // A template hides the name from the managers' lookup.
    create("rogue", "auth", "--hostname sso{{.Task.Slot}}.external.test")?;
    for (name, host) in [("inner", "sso.home.test"), ("outer", "sso1.external.test")] {
        let labels = format!(
            "--label skep.http.port=80 --label skep.http.routers.{name}.middlewares={name} \
             --label skep.http.middlewares.{name}.forwardauth.address=http://{host}/"
        );
        create("home", name, &labels)?;
    }
    fixture.wait_for("http://home-inner/", 200)?;
    fixture.wait_for("http://home-outer/", 500)?;
    fixture.remove(&["home_auth"])?;
    fixture.wait_for("http://home-inner/", 503)?;
    fixture.remove(&["home_inner", "home_outer", "rogue_auth"])
}

fn off_and_on_keeps_routes_closed(fixture: &Fixture) -> Result<()> {
    let gateway = |node: usize, line: &str| fixture.node(node).skep(&words(&format!("gateway {line}")));
    let spec = || fixture.docker(&["service", "inspect", "--format", "{{json .Spec}}", "skep-gateway"]);
    let labels = [
        "traefik.http.routers.hidden.rule=Host(`hidden`)",
        "traefik.http.services.hidden.loadbalancer.server.port=80",
    ];
    fixture.create("hidden", 1, &labels, &[])?;
    gateway(1, "on --strict")?;
    gateway(1, "middleware set office ipallowlist.sourcerange=203.0.113.0/24")?;
    let before = spec()?;
    gateway(1, "off")?;
    swarm::wait_for_removal(&fixture.cluster, "skep-gateway", DEFAULT_TIMEOUT)?;
    ensure!(gateway(2, "on --dry-run")?.contains("the gateway is strict"));
    ensure!(!gateway(2, "on --dry-run --reset")?.contains("the gateway is strict"));
    ensure!(gateway(2, "middleware ls")?.contains("office"));
    gateway(2, "on")?;
    fixture.wait_for("http://hidden/", 404)?;
    let after = spec()?;
    ensure!(before == after, "{before}\n{after}");
    gateway(1, "on --strict=false")?;
    fixture.wait_for("http://hidden/", 200)?;
    fixture.remove(&["hidden"])
}

fn a_new_gateway_hides_what_traefik_hid(fixture: &Fixture) -> Result<()> {
    let checked = check_new_gateway(fixture);
    let removed = fixture.remove(&["unlisted", "listed", "native"]);
    fixture.node(1).skep(&words("gateway on --strict=false"))?;
    fixture.spread(true)?;
    fixture.wait_until_settled()?;
    checked.and(removed)
}

fn check_new_gateway(fixture: &Fixture) -> Result<()> {
    const LEFT_OUT: &str = "leaves out these routers: unlisted (service unlisted)\n";
    let gateway = |line: &str| -> Result<String> {
        let output = fixture.node(1).skep_output(&words(&format!("gateway {line}")))?;
        Ok(output.ok()? + "\n" + &output.stderr)
    };
    for (name, enable) in [("unlisted", None), ("listed", Some("traefik.enable=true"))] {
        let rule = format!("traefik.http.routers.{name}.rule=Host(`{name}`)");
        let port = format!("traefik.http.services.{name}.loadbalancer.server.port=80");
        let labels = Vec::from_iter([rule.as_str(), port.as_str()].into_iter().chain(enable));
        fixture.create(name, 1, &labels, &[])?;
    }
    fixture.create("native", 1, &["skep.http.port=80"], &[])?;
    // An existing gateway keeps its setting.
    gateway("on")?;
    fixture.wait_for("http://unlisted/", 200)?;
    gateway("off")?;
    swarm::wait_for_removal(&fixture.cluster, "skep-gateway", DEFAULT_TIMEOUT)?;

    // Skep reads only the image's name and the settings of a running Traefik.
    fixture.node(1).engine(&words("tag skep-test traefik"))?.ok()?;
    let options = "--name traefik --constraint node.hostname==node1 --env TRAEFIK_PROVIDERS_SWARM=true";
    fixture.docker(&words(&format!("{CREATE} {options} traefik")))?;
    let preview = swarm::wait_for_replicas(fixture.node(1), "traefik", "1/1", DEFAULT_TIMEOUT)
        .and_then(|_| gateway("on --reset --dry-run"));
    swarm::remove(&fixture.cluster, &["traefik"])?;
    fixture.node(1).engine(&words("image rm traefik"))?.ok()?;
    let preview = preview?;
    ensure!(preview.contains("name a router: unlisted"), "{preview}");

    for line in ["on --reset --dry-run", "on --reset"] {
        let output = gateway(line)?;
        let says_how = output.contains("traefik.enable=true makes a service public");
        ensure!(output.contains(LEFT_OUT) && says_how, "{line}: {output}");
    }
    for (name, status) in [("listed", 200), ("native", 200), ("unlisted", 404)] {
        fixture.wait_for(&format!("http://{name}/"), status)?;
    }
    fixture.docker(&words(
        "service update --detach --label-add traefik.enable=true unlisted",
    ))?;
    fixture.wait_for("http://unlisted/", 200).map(drop)
}
