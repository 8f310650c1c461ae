//! Generates the gRPC clients and servers for calls between nodes, and the list of who may call what. The messages are hand-written
//! (`src/rpc/wire.rs`), so protoc is not needed.
//!
//! A new call needs a row here, its messages in `src/rpc/wire.rs`, its handler in `src/rpc/server/`, and a method of `NodeClient`
//! (`src/rpc/client/single.rs`).

use std::path::Path;

use tonic_prost_build::manual::{Builder, Method, Service};

/// Whom it serves (`core::trust::Access`), name, request, answer; a leading `stream ` marks a stream.
type Rpc = (&'static str, &'static str, &'static str, &'static str);

const RAFT: &[Rpc] = &[
    ("Member", "Append", "AppendRequest", "AppendReply"),
    ("Member", "Vote", "VoteRequest", "VoteReply"),
    (
        "Member",
        "InstallSnapshot",
        "stream SnapshotChunk",
        "SnapshotReply",
    ),
    ("Member", "PreVote", "PreVoteRequest", "PreVoteReply"),
    ("Member", "Meet", "Whereabouts", "Whereabouts"),
    ("Member", "TakeOver", "Nothing", "Nothing"),
    ("Member", "Pulse", "PulseRequest", "PulseReply"),
];
const CONTROL: &[Rpc] = &[
    ("Manager", "Propose", "ProposeRequest", "ProposeReply"),
    ("Manager", "ReadIndex", "Nothing", "ReadIndexReply"),
    ("Manager", "Health", "HealthRequest", "HealthReply"),
    ("Manager", "Audit", "AuditRequest", "AuditReply"),
    (
        "Node",
        "CreateAttachment",
        "skep_swarm::model::CreateAttachment",
        "ProposeReply",
    ),
    (
        "Node",
        "UpdateAttachment",
        "skep_swarm::model::UpdateAttachment",
        "ProposeReply",
    ),
    (
        "Node",
        "ReportMove",
        "skep_swarm::model::ReportMove",
        "ProposeReply",
    ),
    (
        "Node",
        "ReportVolumeJob",
        "skep_swarm::model::ReportVolumeJob",
        "ProposeReply",
    ),
    (
        "Node",
        "ReportCopy",
        "skep_swarm::model::ReportCopy",
        "ProposeReply",
    ),
    (
        "Node",
        "ReportLease",
        "skep_swarm::model::ReportLease",
        "ProposeReply",
    ),
];
const CA: &[Rpc] = &[
    ("Anyone", "GetRoot", "Nothing", "RootReply"),
    ("Anyone", "Issue", "IssueRequest", "IssueReply"),
    ("Node", "Renew", "RenewRequest", "RenewReply"),
    ("Node", "Prove", "Nothing", "Nothing"),
];
const MEMBERSHIP: &[Rpc] = &[
    ("Manager", "Join", "JoinRequest", "MembershipReply"),
    ("Leaver", "Leave", "Nothing", "MembershipReply"),
];
const LOGS: &[Rpc] = &[
    ("Manager", "Order", "OrderLog", "Ordered"),
    ("Node", "Publish", "stream LogPiece", "stream Nothing"),
];
const VISITS: &[Rpc] = &[
    ("Manager", "Order", "OrderVisit", "Ordered"),
    ("Node", "Open", "stream VisitPiece", "stream VisitPiece"),
    ("Node", "Relay", "stream VisitPiece", "stream VisitPiece"),
];
const DISPATCHER: &[Rpc] = &[
    ("Node", "Session", "stream NodeToManager", "stream ManagerToNode"),
    ("Node", "Leader", "Nothing", "Redirect"),
];

const SERVICES: &[(&str, &[Rpc])] = &[
    ("Raft", RAFT),
    ("Control", CONTROL),
    ("Ca", CA),
    ("Membership", MEMBERSHIP),
    ("Dispatcher", DISPATCHER),
    ("Logs", LOGS),
    ("Visits", VISITS),
];
const PACKAGE: &str = "skep.v1";

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let services: Vec<Service> = SERVICES.iter().map(|(name, rpcs)| service(name, rpcs)).collect();
    Builder::new().compile(&services);
    let out = std::env::var("OUT_DIR").expect("cargo sets it");
    std::fs::write(Path::new(&out).join("access.rs"), access()).expect("write the list of methods");
    std::fs::write(Path::new(&out).join("services.rs"), all_services()).expect("write the list of services");
}

/// Includes the code of all services, and defines `routes`, which serves them all.
fn all_services() -> String {
    let (mut includes, mut traits, mut servers) = (String::new(), Vec::new(), String::new());
    for (name, _) in SERVICES {
        let path = format!("{}_server::{name}", snake_case(name));
        includes += &format!("include!(\"{PACKAGE}.{name}.rs\");\n");
        servers += &format!(
            ".add_service({path}Server::from_arc(desk.clone()).max_decoding_message_size(limit).max_encoding_message_size(limit))"
        );
        traits.push(path);
    }
    format!(
        "{includes}pub fn routes<T: {}>(desk: &std::sync::Arc<T>, limit: usize) -> tonic::service::Routes {{
            tonic::service::Routes::default(){servers}
        }}",
        traits.join(" + ")
    )
}

/// `METHODS`: the path of each method, and whom it serves.
fn access() -> String {
    let row = |service: &str, (access, name, ..): &Rpc| {
        format!("    (\"/{PACKAGE}.{service}/{name}\", Access::{access}),\n")
    };
    let rows = SERVICES
        .iter()
        .flat_map(|(service, rpcs)| rpcs.iter().map(move |rpc| row(service, rpc)));
    format!(
        "pub const METHODS: &[(&str, Access)] = &[\n{}];\n",
        rows.collect::<String>()
    )
}

fn service(name: &str, rpcs: &[Rpc]) -> Service {
    let builder = Service::builder().name(name).package(PACKAGE);
    rpcs.iter()
        .fold(builder, |service, rpc| service.method(method(rpc)))
        .build()
}

fn method((_, route, request, answer): &Rpc) -> Method {
    let mut builder = Method::builder()
        .name(snake_case(route))
        .route_name(route)
        .input_type(path(request))
        .output_type(path(answer))
        .codec_path("tonic_prost::ProstCodec");
    if request.starts_with("stream ") {
        builder = builder.client_streaming();
    }
    if answer.starts_with("stream ") {
        builder = builder.server_streaming();
    }
    builder.build()
}

fn path(name: &str) -> String {
    match name.trim_start_matches("stream ") {
        full if full.contains("::") => full.to_string(),
        short => format!("crate::rpc::wire::{short}"),
    }
}

fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for (position, character) in name.chars().enumerate() {
        if character.is_uppercase() && position > 0 {
            text.push('_');
        }
        text.push(character.to_ascii_lowercase());
    }
    text
}
