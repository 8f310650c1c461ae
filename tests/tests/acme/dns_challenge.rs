//! Tests the DNS challenge with each provider. BIND serves the zones of `tests/src/acme/bind.rs`, and
//! `pebble` looks the records up there.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};
use skep_acme::core::dns_challenge::{DnsChallenge, Provider};
use skep_acme::core::dns_record::DNS_RECORD_LABEL;
use skep_acme::core::inventory::{ParseCache, read_inventory};
use skep_acme::core::names::title;
use skep_acme::core::status::certificates;
use skep_acme::core::tsig::TsigKey;
use skep_orchestrator::gateway::DNS_CHALLENGE_LABEL;
use skep_orchestrator::state::ClusterState;
use skep_routing::certificate::read;

use crate::cloudflare;
use crate::fixture::Fixture;

const ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;
const RULE: &str = "traefik.http.routers.web.rule";
const TLS: (&str, &str) = ("traefik.http.routers.web.tls", "true");
const SECOND: i64 = 1_000_000_000;

/// Runs a test in a new network namespace, because name servers must listen on port 53.
fn in_namespace(wildcards: &str, test: impl AsyncFnOnce(Fixture) + Send) {
    let run = || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let status = Command::new("ip").args(["link", "set", "lo", "up"]).status();
        assert!(status.unwrap().success());
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async { test(Fixture::start_with_bind(ADDRESS, wildcards).await).await });
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap());
}

fn challenge(provider: Provider) -> DnsChallenge {
    DnsChallenge {
        provider,
        resolver: Some((ADDRESS, 53).into()),
        wait_s: None,
        follow_cname: false,
    }
}

fn rfc2136(key: &str) -> DnsChallenge {
    challenge(Provider::Rfc2136 {
        server: format!("{ADDRESS}:53"),
        key: TsigKey::parse(key).unwrap(),
    })
}

async fn set(fixture: &Fixture, domain: &str, challenge: &DnsChallenge) {
    let name = format!(
        "dns-{}",
        fixture
            .state()
            .secrets
            .keys()
            .filter(|id| id.starts_with("dns-"))
            .count()
    );
    let data = serde_json::to_string(challenge).unwrap();
    fixture
        .secret(&name, &data, &[(DNS_CHALLENGE_LABEL, domain)])
        .await;
}

/// Writes a program with lego's arguments. It logs its calls to the file `hook.log`.
fn write_program(fixture: &Fixture) -> PathBuf {
    let key = fixture.server().key_file();
    let path = key.with_file_name("hook");
    let script = format!(
        r#"#!/bin/sh
echo "$1 $2" >>"$0.log"
case $1 in present) update="add $2 60" ;; cleanup) update="delete $2" ;; esac
printf 'server {ADDRESS}\nupdate %s TXT "%s"\nsend\n' "$update" "$3" | nsupdate -v -k {}
"#,
        key.display()
    );
    // A file that this process has had open for writing can fail with `Text file busy`.
    let write = r#"printf %s "$1" >"$0" && chmod 755 "$0""#;
    let status = Command::new("sh")
        .args(["-c", write])
        .arg(&path)
        .arg(script)
        .status();
    assert!(status.unwrap().success());
    path
}

/// Waits until `skep gateway dns-challenge ls` shows an error with this text.
async fn wait_for_error(fixture: &Fixture, text: &str) {
    let is_shown = |state: &ClusterState| {
        let rows = certificates(state, fixture.clock.now_s()).dns_challenges;
        rows.iter()
            .flat_map(|row| &row.errors)
            .any(|error| error.contains(text))
    };
    fixture.until(text, is_shown).await;
}

/// Waits until the swarm knows of no record, and returns the values that the zone still has.
async fn wait_for_cleanup(fixture: &Fixture, zone: &str) -> Vec<String> {
    let is_clean = |state: &ClusterState| {
        let mut configs = state.configs.values();
        !configs.any(|config| config.spec.labels.contains_key(DNS_RECORD_LABEL))
    };
    fixture.until("the records are removed", is_clean).await;
    txt_values(fixture, zone)
}

fn txt_values(fixture: &Fixture, zone: &str) -> Vec<String> {
    fixture
        .server()
        .txt_values(zone, |program| Command::new(program))
        .unwrap()
}

async fn certified(fixture: &Fixture, count: usize) -> Vec<String> {
    let pems = fixture.certificates(count).await;
    let mut titles: Vec<String> = pems
        .iter()
        .map(|pem| title(&read(pem.as_bytes()).unwrap().names))
        .collect();
    titles.sort();
    titles
}

#[test]
fn rfc2136_validates_a_domain_and_its_wildcard() {
    in_namespace("*.example.com", async |fixture| {
        let wrong = r#"key "skep" { algorithm hmac-sha256; secret "d3Jvbmc="; };"#;
        set(&fixture, "example.com", &rfc2136(wrong)).await;
        wait_for_error(&fixture, "add the TXT record _acme-challenge.example.com").await;
        wait_for_error(&fixture, "the key's secret is wrong").await;
        let key = fs::read_to_string(fixture.server().key_file()).unwrap();
        set(&fixture, "example.com", &rfc2136(&key)).await;
        let rule = "Host(`example.com`) || Host(`www.example.com`)";
        fixture.serve("web", &[(RULE, rule), TLS]).await;
        assert_eq!(certified(&fixture, 2).await, ["*.example.com", "example.com"]);
        assert_eq!(wait_for_cleanup(&fixture, "example.com").await, [r#""foreign""#]);
        assert_eq!(fixture.orders(), 3);
    });
}

#[test]
fn cloudflare_gets_the_target_of_a_cname() {
    in_namespace("*.alias.example.com", async |fixture| {
        let api_url = cloudflare::start(write_program(&fixture)).await;
        let with_token = |token: &str| DnsChallenge {
            follow_cname: true,
            ..challenge(Provider::Cloudflare {
                api_url: api_url.clone(),
                token: token.to_string(),
            })
        };
        set(&fixture, "example.com", &with_token("expired")).await;
        let error = "add the TXT record delegated.example.com through Cloudflare: 403 Forbidden: Invalid access token";
        wait_for_error(&fixture, error).await;
        set(&fixture, "example.com", &with_token(cloudflare::TOKEN)).await;
        fixture
            .serve("web", &[(RULE, "Host(`alias.example.com`)"), TLS])
            .await;
        assert_eq!(
            certified(&fixture, 2).await,
            ["*.alias.example.com", "alias.example.com"]
        );
        assert_eq!(wait_for_cleanup(&fixture, "example.com").await, [r#""foreign""#]);
    });
}

#[test]
fn an_order_waits_for_all_name_servers_or_for_a_fixed_time() {
    in_namespace("*.example.org", async |fixture| {
        let path = write_program(&fixture);
        let mut program = challenge(Provider::Program { path });
        set(&fixture, "example.org", &program).await;
        wait_until_added(&fixture).await;
        fixture.clock.set_ahead(20 * SECOND);
        wait_for_error(&fixture, "waiting for DNS: query 127.0.0.2:53").await;
        fixture.clock.set_ahead(320 * SECOND);
        wait_for_error(&fixture, "set --resolver or --wait").await;
        assert!(wait_for_cleanup(&fixture, "example.org").await.is_empty());
        assert!(
            !fixture.log().contains("Attempting to validate"),
            "{}",
            fixture.log()
        );
        program.wait_s = Some(1);
        set(&fixture, "example.org", &program).await;
        assert_eq!(certified(&fixture, 1).await, ["*.example.org"]);
    });
}

#[test]
fn a_new_leader_removes_the_record_although_the_gateway_is_off() {
    in_namespace("*.example.org", async |mut fixture| {
        let path = write_program(&fixture);
        let log = path.with_extension("log");
        set(&fixture, "example.org", &challenge(Provider::Program { path })).await;
        wait_until_added(&fixture).await;
        assert_eq!(txt_values(&fixture, "example.org").len(), 1);
        fixture.change_leader();
        fixture.clock.set_ahead(20 * SECOND);
        wait_for_error(&fixture, "waiting for DNS").await;
        fixture.change_leader();
        fixture.switch_gateway_off().await;
        assert!(wait_for_cleanup(&fixture, "example.org").await.is_empty());
        assert_eq!(
            fs::read_to_string(log).unwrap(),
            "present _acme-challenge.example.org.\ncleanup _acme-challenge.example.org.\n"
        );
    });
}

async fn wait_until_added(fixture: &Fixture) {
    let is_added = |state: &ClusterState| {
        let records = read_inventory(state, &mut ParseCache::new()).dns_records;
        records.iter().any(|stored| stored.record.added_at.is_some())
    };
    fixture.until("the record is added", is_added).await;
}
