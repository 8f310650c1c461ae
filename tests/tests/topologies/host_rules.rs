//! Tests that a host's IPsec policies and its rules in `DOCKER-USER` hold for published ports and for tasks.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use skep_tests::{Cluster, Engine, Node, client, swarm, testbox, workspace};

use crate::fixture::{TIMEOUT, eventually, sh, words};

fn on(node: &Node, script: &str) -> Result<String> {
    sh(&*node.space()?, script)
}

/// Waits until a request to the routing mesh ends with `error`, which is empty for a response.
fn expect_mesh(cluster: &Cluster, error: &str) -> Result<()> {
    let request = format!("get http://{}:8080/ --timeout-ms 1000", cluster.node(1).address());
    eventually(&format!("{error:?} for {request}"), || {
        let reply = client::replies(&cluster.client.testbox(&words(&request))?)?.pop();
        ensure!(
            reply.as_ref().is_some_and(|reply| reply.error == error),
            "{reply:?}"
        );
        Ok(())
    })
}

fn one_node(label: &str, engine: Engine) -> Result<(Cluster, String)> {
    let cluster = Cluster::builder(label).nodes(1).engine(engine).build()?;
    swarm::form(&cluster)?;
    let task = swarm::create(&cluster, "web", &words("-p 8080:80"), "1/1")?.remove(0);
    expect_mesh(&cluster, "")?;
    Ok((cluster, task.id))
}

pub fn ipsec_policies_keep_clear_text_out() -> Result<()> {
    let (cluster, _) = one_node("xfrm", Engine::System)?;
    let node = cluster.node(1);
    let require_ipsec = |selector: &str| {
        let template = "tmpl src 192.168.50.250 dst 192.168.50.1 proto esp mode tunnel";
        on(
            node,
            &format!("for dir in in fwd; do ip xfrm policy add {selector} dir $dir {template}; done"),
        )
    };
    require_ipsec("src 192.168.50.250 dst 192.168.50.1")?;
    expect_mesh(&cluster, "timeout")?;
    on(node, "ip xfrm policy flush")?;
    for other in [
        "src 10.7.0.0/16 dst 0.0.0.0/0",
        "src 192.168.50.250 dst 10.8.0.0/16",
        "src 192.168.50.0/24 dst 192.168.50.1 proto udp dport 4789",
        "src 192.168.50.250 dst 192.168.50.1 proto tcp dport 22",
        "src 192.168.50.250 dst 192.168.50.1 proto gre",
    ] {
        require_ipsec(other)?;
    }
    expect_mesh(&cluster, "")
}

pub fn status_names_the_iptables_rule_that_closes_all_ports() -> Result<()> {
    let (cluster, _) = one_node("filter", Engine::System)?;
    let node = cluster.node(1);
    on(node, "iptables -I DOCKER-USER -i eth0 -j DROP")?;
    expect_mesh(&cluster, "timeout")?;
    swarm::wait_for_finding(node, "firewall-closed", 2 * TIMEOUT)?;
    on(node, "iptables -I DOCKER-USER -s 192.168.50.250 -j RETURN")?;
    expect_mesh(&cluster, "")?;
    eventually("a healthy status", || {
        let status = node.skep_output(&["status"])?.stdout;
        ensure!(status.contains("healthy"), "{status}");
        Ok(())
    })
}

/// Test nodes have no systemd, so the test runs the commands of `packaging/docker.service.d/skep.conf`.
pub fn tasks_stay_filtered_while_docker_restarts() -> Result<()> {
    let (cluster, task) = one_node("hold", Engine::Newest)?;
    let node = cluster.node(1);
    let scripts = workspace().join("packaging/docker.service.d");
    let run = |command: &str| on(node, &format!("{}/{command}", scripts.display())).map(drop);
    let _servers = [
        cluster.client.start(&words("serve --port 8078"))?,
        cluster.client.start(&words("serve --port 8079"))?,
    ];
    let [allowed, blocked] = [8078, 8079].map(|port| format!("http://{}:{port}/", cluster.client.address()));
    let reaches = |url: &str| -> Result<bool> {
        let output = node.engine(&["exec", &task, "skep-testbox", "get", url, "--timeout-ms", "2000"])?;
        Ok(client::replies(&output)?.pop().context("no request was made")?.ok)
    };

    // These rules refuse nothing, or are not in DOCKER-USER.
    on(
        node,
        "iptables -A DOCKER-USER -j RETURN; iptables -I DOCKER-USER -i wg0 -j ACCEPT
        iptables -A INPUT -p tcp --dport 23 -j DROP; iptables -A FORWARD -i wg1 -j DROP",
    )?;
    run("hold-connections on")?;
    ensure!(
        reaches(&allowed)? && reaches(&blocked)?,
        "a host without rules holds connections"
    );

    on(node, "iptables -I DOCKER-USER -p tcp --dport 8079 -j REJECT")?;
    // `docker exec` would end with dockerd.
    let pid = node
        .engine(&["inspect", "--format", "{{.State.Pid}}", &task])?
        .ok()?;
    let requests = format!(
        "nsenter --net --target {pid} {} get {blocked} --count 1000000 --interval-ms 10 --timeout-ms 300",
        testbox::build()?.display()
    );
    let requests = node.start_program(&words(&requests))?;
    for _ in 0..3 {
        node.without_dockerd(|| run("hold-connections on"))?;
        run("order-forward-chain")?;
        run("hold-connections off")?;
        ensure!(reaches(&allowed)?, "the hold outlasts the start");
    }
    let replies = requests.stop()?;
    let passed = replies.iter().filter(|reply| reply.ok).count();
    ensure!(
        replies.len() > 100 && passed == 0,
        "{passed} of {} passed",
        replies.len()
    );

    // The start hangs.
    let start = Instant::now();
    run("hold-connections on")?;
    ensure!(!reaches(&allowed)?, "nothing is held");
    expect_mesh(&cluster, "")?;
    eventually("the end of the hold", || {
        reaches(&allowed)?.then_some(()).context("held")
    })?;
    ensure!(start.elapsed() < Duration::from_secs(45), "{:?}", start.elapsed());
    Ok(())
}
