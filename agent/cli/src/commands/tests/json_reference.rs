//! Generates the schema of `--format json` and `docs/reference/json.md` from the types in `json/`. A change of
//! those types fails the test until `UPDATE_GOLDEN=1` rewrites both files.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use schemars::r#gen::SchemaGenerator;
use serde_json::{Map, Value, json};
use skep_client::output::Document;
use skep_model::api::finding::FindingId;

use super::{all_commands, assert_golden, escape};
use crate::commands::experimental::{self, MARK};
use crate::commands::{from_json, json as types};

const INTRODUCTION: &str = "# JSON output

<!-- Generated from agent/cli/src/commands/json/. To update: UPDATE_GOLDEN=1 cargo test -p skep reference -->

To use a command's output in a script, add `--format json`:

```sh
skep status --format json | jq -r '.findings[].text'
```

Every field is always present. A later version [may add fields and values](compatibility.md#stable-names), so ignore those that you do not know. \
Texts such as `text`, `reason` and `error` are for people, and their wording may change.

- A command prints one document. An empty list is `[]`, never `null`. `skep stats` measures once, and exits.
- `skep flows` is the exception: it prints one object on each line, and nothing if it sees no traffic.
- Errors and progress go to standard error, as text. A command that fails exits with 1, and prints no JSON. \
Only `skep doctor`, `skep status --check` and `skep version` print their document and may still exit with 1. Wrong arguments give the exit code 2.

[The JSON Schema](json.schema.json) has one property for each command. To validate an output, wrap it as in `{\"skep status\": OUTPUT}`. \
`skep migrate status` has [its own schema](migrate-status.schema.json). \
`skep volume inspect` prints volumes as Docker does.
";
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

/// Describes a type in Markdown, such as `array of string or null`.
fn type_name(schema: &Value) -> String {
    if let Some(reference) = schema["$ref"].as_str() {
        let name = reference.trim_start_matches("#/definitions/");
        return format!("[{name}](#{})", name.to_lowercase());
    }
    let choices = ["allOf", "anyOf", "type"]
        .iter()
        .find_map(|key| schema[key].as_array());
    match (choices, schema.as_str().or(schema["type"].as_str())) {
        (Some(choices), _) => Vec::from_iter(choices.iter().map(type_name)).join(" or "),
        (None, Some("array")) => format!("array of {}", type_name(&schema["items"])),
        (None, name) => name.unwrap().to_string(),
    }
}

fn page(schema: &Value) -> String {
    let description = |schema: &Value| escape(schema["description"].as_str().unwrap_or_default());
    let mut page = format!("{INTRODUCTION}\n## Commands\n\n| command | output |\n|---|---|\n");
    for (command, output) in schema["properties"].as_object().unwrap() {
        let mark = if experimental::contains(command) { MARK } else { "" };
        let name = format!("`{command}` {mark}");
        page.push_str(&format!("| {} | {} |\n", name.trim_end(), type_name(output)));
    }
    page.push_str("\n## Types\n");
    for (name, definition) in schema["definitions"].as_object().unwrap() {
        page.push_str(&format!("\n### {name}\n"));
        if definition["description"].is_string() {
            page.push_str(&format!("\n{}\n", description(definition)));
        }
        if let Some(values) = definition["enum"].as_array() {
            let values = Vec::from_iter(
                values
                    .iter()
                    .map(|value| format!("`{}`", value.as_str().unwrap())),
            );
            page.push_str(&format!("\nOne of {}.\n", values.join(", ")));
        }
        if let Some(fields) = definition["properties"].as_object() {
            page.push_str("\n| field | type | meaning |\n|---|---|---|\n");
            for (name, field) in fields {
                page.push_str(&format!(
                    "| `{name}` | {} | {} |\n",
                    type_name(field),
                    description(field)
                ));
            }
        }
    }
    page
}

#[test]
fn the_schema_and_its_page_are_up_to_date() {
    let schema = schema();
    assert_golden("docs/reference/json.schema.json", &format!("{schema:#}\n"));
    assert_golden("docs/reference/json.md", &page(&schema));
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
