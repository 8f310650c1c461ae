//! Generates the gRPC clients and servers for calls between nodes, and the list of who may call what. The messages are hand-written
//! (`src/rpc/wire.rs`), so protoc is not needed.
//!
//! A new call needs a row here, its messages in `src/rpc/wire.rs`, its handler in `src/rpc/server/`, and a method of `NodeClient`
//! (`src/rpc/client/single.rs`).

use std::path::Path;

use tonic_prost_build::manual::{Builder, Method, Service};

/// Who may call (`core::trust::Access`), name, request, response, and the max size of one request message in KiB. A leading `stream `
/// marks a stream.
type Rpc = (&'static str, &'static str, &'static str, &'static str, usize);

/// The max size of a message with log entries or a part of a snapshot: `MAX_MESSAGE` in KiB. Only managers may send one.
const LOG_ENTRIES: usize = 64 << 10;

#[rustfmt::skip]
const RAFT: &[Rpc] = &[
    ("Member", "Append", "AppendRequest", "AppendReply", LOG_ENTRIES),
    ("Member", "Vote", "VoteRequest", "VoteReply", 4),
    ("Member", "InstallSnapshot", "stream SnapshotChunk", "SnapshotReply", LOG_ENTRIES),
    ("Member", "PreVote", "PreVoteRequest", "PreVoteReply", 4),
    ("Member", "Meet", "Whereabouts", "Whereabouts", 64),
    ("Member", "TakeOver", "Nothing", "Nothing", 4),
    ("Member", "Pulse", "PulseRequest", "PulseReply", 4),
];
#[rustfmt::skip]
const CONTROL: &[Rpc] = &[
    ("Manager", "Propose", "ProposeRequest", "ProposeReply", LOG_ENTRIES),
    ("Manager", "ReadIndex", "Nothing", "ReadIndexReply", 4),
    ("Manager", "Health", "HealthRequest", "HealthReply", 4),
    ("Manager", "Audit", "AuditRequest", "AuditReply", 1024),
    ("Node", "CreateAttachment", "skep_model::CreateAttachment", "ProposeReply", 32),
    ("Node", "UpdateAttachment", "skep_model::UpdateAttachment", "ProposeReply", 32),
    ("Node", "ReportMove", "skep_model::ReportMove", "ProposeReply", 64),
    ("Node", "ReportVolumeJob", "skep_model::ReportVolumeJob", "ProposeReply", 16),
    ("Node", "ReportVolumes", "skep_model::ReportVolumes", "ProposeReply", 512),
    ("Node", "ReportReplication", "skep_model::ReportReplication", "ProposeReply", 16),
    ("Node", "ReportLease", "skep_model::ReportLease", "ProposeReply", 4),
];
const CA: &[Rpc] = &[
    ("Anyone", "GetRoot", "Nothing", "RootReply", 4),
    ("Anyone", "Issue", "IssueRequest", "IssueReply", 32),
    ("Node", "Renew", "RenewRequest", "RenewReply", 16),
    ("Node", "Prove", "Nothing", "Nothing", 4),
];
const MEMBERSHIP: &[Rpc] = &[
    ("Manager", "Join", "JoinRequest", "MembershipReply", 4),
    ("Leaver", "Leave", "Nothing", "MembershipReply", 4),
];
const LOGS: &[Rpc] = &[
    ("Manager", "Order", "OrderLog", "Ordered", 64),
    ("Node", "Publish", "stream LogPiece", "stream Nothing", 80),
];
const VISITS: &[Rpc] = &[
    ("Manager", "Order", "OrderVisit", "Ordered", 64),
    ("Node", "Open", "stream VisitPiece", "stream VisitPiece", 80),
    ("Node", "Relay", "stream VisitPiece", "stream VisitPiece", 80),
];
#[rustfmt::skip]
const DISPATCHER: &[Rpc] = &[
    ("Node", "Session", "stream NodeToManager", "stream ManagerToNode", 512),
    ("Node", "Leader", "Nothing", "Redirect", 4),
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

/// `METHODS`: the path of each method, who may call it, and its limits.
fn access() -> String {
    let row = |service: &str, (access, name, request, _, max_kib): &Rpc| {
        let class = match *name {
            "Session" => "Session",
            _ if request.starts_with("stream ") => "Transfer",
            _ => "Unary",
        };
        let max_message = max_kib << 10;
        format!(
            "    (\"/{PACKAGE}.{service}/{name}\", Policy {{ access: Access::{access}, class: Class::{class}, max_message: {max_message} }}),\n"
        )
    };
    let rows = SERVICES
        .iter()
        .flat_map(|(service, rpcs)| rpcs.iter().map(move |rpc| row(service, rpc)));
    format!(
        "pub const METHODS: &[(&str, Policy)] = &[\n{}];\n",
        rows.collect::<String>()
    )
}

fn service(name: &str, rpcs: &[Rpc]) -> Service {
    let builder = Service::builder().name(name).package(PACKAGE);
    rpcs.iter()
        .fold(builder, |service, rpc| service.method(method(rpc)))
        .build()
}

fn method((_, route, request, answer, _): &Rpc) -> Method {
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
