//! The JSON of `skep gateway`.

use std::collections::{BTreeMap, BTreeSet};

use skep_client::output::Document;
use skep_model::api::{certificates, gateway};
use skep_routing::table::State;
use skep_routing::{label_problem, route_status};

use super::define::{Time, documents, enums, list, non_empty, views};

enums! {
    enum LabelSeverity(label_problem::Severity) { Note, Warning, Error }
    enum CertificateState(certificates::CertificateState) {
        Valid, Expired, Missing, Ordered, Failed, Unreadable, Unknown
    }
}

/// An object with a key for each middleware. Each value is an object with the middleware's options.
#[derive(serde::Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Middlewares(pub BTreeMap<String, BTreeMap<String, String>>);

impl Document for Middlewares {}

documents! {
    #[derive(Default)]
    struct GatewayStatus {
        on: bool,
        /// The published ports.
        ports: Vec<u64>,
        tasks_running: usize,
        tasks_desired: usize,
        /// The last errors on the nodes whose gateway does not run.
        task_errors: BTreeSet<String>,
        /// The number of routers that get requests, including closed ones, which respond with 503.
        routers_served: usize,
        label_errors: usize,
    }

    struct Routes {
        /// If false, the gateway would serve these routers once it is on.
        on: bool,
        routers: Vec<Router>,
        problems: Vec<LabelProblem>,
    }
}

views! {
    struct Router(router: route_status::RouterRow) {
        name: String,
        /// The service whose labels define the router.
        service: String,
        rule: String,
        /// `http`, `https`, both or none.
        ports: Vec<String>,
        middlewares: Vec<String>,
        /// `serves`, `closed` if the router responds with 503, or `not-served` if it gets no requests.
        state: &'static str = match router.state {
            State::Serves => "serves",
            State::Closed(_) => "closed",
            State::NotServed(_) => "not-served",
        },
        /// Why the router is closed or not served.
        reason: Option<String> = match &router.state {
            State::Serves => None,
            State::Closed(reason) | State::NotServed(reason) => Some(reason.clone()),
        },
    }

    struct LabelProblem(problem: label_problem::Problem) {
        severity: LabelSeverity = problem.severity.into(),
        /// Null for a label of the gateway.
        service: Option<String> = non_empty(&problem.service),
        label: String,
        text: String,
        /// Labels to write instead, as `KEY=VALUE`.
        suggestions: Vec<String>,
    }

    /// The traffic of a router on this node. All numbers but `requests` cover the last minute.
    struct RouterStats(stats: gateway::RouterStats) {
        router: String,
        service: String,
        /// The number of requests since the agent started.
        requests: u64,
        requests_per_second: f64,
        /// The fraction of responses with a 5xx status, from 0 to 1.
        errors: f64,
        /// The fraction of requests whose client gave up waiting for a task, from 0 to 1.
        unanswered: f64,
        /// The median duration of a request, in seconds.
        p50: Option<f64>,
        /// The 99th percentile, in seconds.
        p99: Option<f64>,
        received_bytes: u64,
        sent_bytes: u64,
    }

    struct Certificates(all: certificates::CertificateList) {
        /// The URL of the ACME server. Null if ordering is off.
        server: Option<String>,
        /// Why no certificates are ordered.
        error: Option<String>,
        certificates: Vec<Certificate> = list(&all.certificates),
    }

    struct Certificate(certificate: certificates::CertificateRow) {
        /// The name that `skep gateway certificate rm` takes. Null if the state is `missing`.
        title: Option<String> = non_empty(&certificate.title),
        names: Vec<String>,
        /// `own`, `imported`, or the ACME server. Null if there is no certificate yet.
        from: Option<String> = non_empty(&certificate.from),
        expires: Option<Time> = certificate.expires.as_ref().map(Time::from_rfc3339),
        state: CertificateState = certificate.state.into(),
        /// Why the certificate is missing, unreadable or untrusted, or why its last order failed. If ordering is
        /// off, only `error` of the whole list says so.
        error: Option<String> = non_empty(&certificate.error),
        /// When a failed order is retried.
        next: Option<Time> = certificate.next.as_ref().map(Time::from_rfc3339),
    }

    struct DnsChallenge(challenge: certificates::DnsChallengeRow) {
        domain: String,
        provider: String,
        /// The wildcard certificates that need this provider.
        wildcards: Vec<String>,
        errors: Vec<String>,
    }
}
