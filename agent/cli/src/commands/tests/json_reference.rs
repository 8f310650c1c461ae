//! Generates the schema of `--format json` from the types in `json/`. A change of those types fails the test
//! until `UPDATE_GOLDEN=1` rewrites the schema.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use schemars::r#gen::SchemaGenerator;
use serde_json::{Map, Value, json};
use skep_client::output::Document;
use skep_model::api::finding::FindingId;

use super::{all_commands, assert_golden};
use crate::commands::{from_json, json as types};

/// The commands whose JSON is not defined in `json/`.
const OTHERS: [&str; 2] = ["skep migrate status", "skep volume inspect"];

type Subschema = fn(&mut SchemaGenerator) -> Value;

fn of<T: Document + JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    json!(generator.subschema_for::<T>())
}

const COMMANDS: &[(&str, Subschema)] = &[
    ("skep alert ls", of::<types::AlertStatus>),
    ("skep alert status", of::<types::AlertStatus>),
    ("skep config", of::<types::Config>),
    ("skep cron ls", of::<types::CronJobs>),
    ("skep cron ls SERVICE", of::<Vec<types::CronRun>>),
    ("skep cron swarm-cronjob status", of::<types::Switch>),
    ("skep dns zone ls", of::<types::Zones>),
    ("skep docker-socket status", of::<types::Switch>),
    ("skep doctor", of::<types::Doctor>),
    ("skep explain", of::<Vec<types::Explanation>>),
    ("skep floating-ip ls", of::<Vec<types::FloatingIp>>),
    (
        "skep floating-ip ls --settings",
        of::<Vec<types::FloatingIpSettings>>,
    ),
    ("skep flows", of::<types::Flow>),
    ("skep gateway certificate ls", of::<types::Certificates>),
    ("skep gateway dns-challenge ls", of::<Vec<types::DnsChallenge>>),
    ("skep gateway ls", of::<types::Routes>),
    ("skep gateway middleware ls", of::<types::Middlewares>),
    ("skep gateway stats", of::<Vec<types::RouterStats>>),
    ("skep gateway status", of::<types::GatewayStatus>),
    ("skep ingress allow ls", of::<types::AllowLists>),
    ("skep ingress deny ls", of::<Vec<types::Ban>>),
    ("skep ingress ipv6 status", of::<types::Ipv6>),
    ("skep licences", of::<Vec<types::Component>>),
    ("skep metrics status", of::<types::Metrics>),
    ("skep net capacity", of::<types::Capacity>),
    ("skep net direct status", of::<types::DirectPaths>),
    ("skep net drops", of::<types::Drops>),
    ("skep net egress ls", of::<types::Egress>),
    ("skep net isolate status", of::<types::Isolation>),
    ("skep net policy ls", of::<types::Policy>),
    ("skep net tunnel", of::<types::Tunnel>),
    ("skep ps", of::<Vec<types::Container>>),
    ("skep secret version ls", of::<Vec<types::ContentVersion>>),
    ("skep silence ls", of::<Vec<types::Silence>>),
    ("skep stats", of::<Vec<types::Usage>>),
    ("skep status", of::<types::Status>),
    ("skep swarm encrypt-all status", of::<types::Encryption>),
    ("skep swarm image-cleanup status", of::<types::Switch>),
    ("skep swarm log-rotation status", of::<types::Switch>),
    ("skep swarm token ls", of::<Vec<types::JoinToken>>),
    ("skep ui status", of::<types::Dashboard>),
    ("skep upgrade status", of::<types::Upgrade>),
    ("skep version", of::<types::Versions>),
    ("skep volume backup ls", of::<Vec<types::Backup>>),
    ("skep volume backup status", of::<types::Repository>),
    ("skep volume job ls", of::<types::VolumeJobs>),
    ("skep volume ls", of::<types::Volumes>),
    ("skep volume replication status", of::<types::Replications>),
];

fn schema() -> Value {
    let mut generator = SchemaGenerator::default();
    let commands = Map::from_iter(
        COMMANDS
            .iter()
            .map(|(name, of)| (name.to_string(), of(&mut generator))),
    );
    let mut definitions = json!(generator.definitions());
    // schemars treats a field that may be null as optional, but the commands always print it.
    for definition in definitions.as_object_mut().unwrap().values_mut() {
        if let Some(fields) = definition["properties"].as_object() {
            definition["required"] = json!(Vec::from_iter(fields.keys()));
        }
    }
    definitions["Time"]["format"] = json!("date-time");
    // The ids are no `enum`, because a node of a later version may report others.
    definitions["Finding"]["properties"]["id"]["examples"] = json!(FindingId::ALL);
    json!({
        "$schema": generator.settings().meta_schema,
        "description": "Each property describes the output of one command.",
        "properties": commands,
        "definitions": definitions,
    })
}

#[test]
fn the_schema_is_up_to_date() {
    assert_golden("docs/reference/json.schema.json", &format!("{:#}\n", schema()));
}

#[test]
fn every_command_with_json_has_a_schema() {
    let mut commands = all_commands();
    commands.retain(|_, command| {
        command
            .get_arguments()
            .any(|option| option.get_long() == Some("format"))
    });
    let names = COMMANDS.iter().map(|(name, _)| *name).chain(OTHERS);
    let names = names.map(|name| name.trim_end_matches(" SERVICE").trim_end_matches(" --settings"));
    assert_eq!(
        BTreeSet::from_iter(names),
        commands.keys().map(String::as_str).collect()
    );
}

#[test]
fn times_of_each_unit_become_rfc_3339() {
    let volume = types::Volume::from(&from_json(json!({"backup_at": 1_798_663_564})));
    assert_eq!(json!(volume.backup_at), "2026-12-30T20:46:04Z");
    let flow = types::Flow::from(&from_json(json!({"at": 1_798_663_564_289_186_889_i64})));
    assert_eq!(json!(flow.at), "2026-12-30T20:46:04.289186889Z");
    let run = json!({"time": "2026-12-31 03:00:00 +01:00", "ended": "2026-12-31T02:00:05Z"});
    let run = types::CronRun::from(&from_json(run));
    assert_eq!(
        json!([run.time, run.ended]),
        json!(["2026-12-31T03:00:00+01:00", "2026-12-31T02:00:05Z"])
    );
}

#[test]
fn the_state_of_a_router_has_no_text() {
    for (shown, expected) in [
        (json!("serves"), json!(["serves", null])),
        (
            json!({"closed": "no middleware: a"}),
            json!(["closed", "no middleware: a"]),
        ),
        (json!({"not-served": "no rule"}), json!(["not-served", "no rule"])),
    ] {
        let row = json!({
            "name": "a", "service": "web", "rule": "", "entry_points": [], "tls": false,
            "ports": [], "implied": false, "middlewares": [], "state": shown,
        });
        let router = types::Router::from(&from_json(row));
        assert_eq!(json!([router.state, router.reason]), expected);
    }
}

#[test]
fn an_address_that_the_history_does_not_store_is_empty() {
    for (stored, expected) in [("0.0.0.0", ""), ("::", ""), ("10.0.0.4", "10.0.0.4")] {
        let end = types::FlowEnd::from(&from_json(json!({"address": stored})));
        assert_eq!(end.address, expected);
    }
}

#[test]
fn the_status_has_the_line_that_the_package_reads() {
    let status = json!({"swarm": {"state": "active", "role": "worker", "level": 3}});
    let text = serde_json::to_string_pretty(&types::Status::from(&from_json(status))).unwrap();
    let first = text
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("\"level\""));
    assert_eq!(first.map(|line| line.trim_end_matches(',')), Some("\"level\": 3"));
}
