//! A single host that advertises 127.0.0.1 and has the firewall of Oracle's images.

use anyhow::Result;
use skep_tests::{Cluster, swarm};

use crate::checks::responses;
use crate::fixture::{eventually, sh, words};

const ORACLE_FIREWALL: &str = "
    iptables -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    iptables -A INPUT -i lo -j ACCEPT
    iptables -A INPUT -j REJECT
    iptables -A FORWARD -j REJECT
    iptables -N InstanceServices
    iptables -A InstanceServices -d 169.254.0.0/16 -j REJECT
    iptables -A OUTPUT -d 169.254.0.0/16 -j InstanceServices";

pub fn one_host_on_loopback() -> Result<()> {
    let cluster = Cluster::builder("topology").build()?;
    let node = cluster.node(1);
    sh(&*node.space()?, ORACLE_FIREWALL)?;
    node.docker_ok(&words("swarm init --advertise-addr 127.0.0.1"))?;
    let task = swarm::create(&cluster, "web", &["-p", "8080:80"], "1/1")?.remove(0);
    let get = "get http://192.168.50.1:8080/";
    eventually("the client", || {
        responses(&cluster.client.testbox(&words(get))?, 1, Some("192.168.50.250"))
    })?;
    for get in ["get http://127.0.0.1:8080/", get] {
        eventually(get, || responses(&node.testbox(&words(get))?, 1, None))?;
    }
    for container in [&format!("exec {}", task.id), "run --rm skep-test"] {
        let command = format!("{container} skep-testbox {get}");
        eventually(&command, || responses(&node.docker(&words(&command))?, 1, None))?;
    }
    Ok(())
}
