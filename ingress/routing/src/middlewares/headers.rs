//! The `headers` middleware, which adds and removes headers of requests and responses. It also handles
//! security headers such as `Strict-Transport-Security`, and CORS (`headers/cors.rs`). It follows Traefik's
//! `pkg/middlewares/headers`.

mod cors;

use std::sync::Arc;

use http::header::{self, HeaderName, ORIGIN};
use http::{HeaderValue, StatusCode};

use super::context::{Flow, Middleware, RequestContext, ResponseContext};
use crate::label_problem::LabelError;
use crate::labels::Options;
use crate::request::{HeaderEdit, Reply, header_name, header_value};
use cors::Cors;

#[derive(Debug)]
struct Headers {
    request: Vec<HeaderEdit>,
    response: Vec<HeaderEdit>,
    /// The value of `Strict-Transport-Security` for responses over HTTPS.
    hsts: Option<HeaderValue>,
    /// Whether to send `hsts` over HTTP too, where browsers ignore it.
    forces_hsts: bool,
    /// The allowed hosts. If empty, all hosts are allowed.
    hosts: Vec<String>,
    cors: Option<Cors>,
}

/// Options whose value becomes the value of a header.
const VALUE_OPTIONS: [(&str, HeaderName); 6] = [
    ("contentsecuritypolicy", header::CONTENT_SECURITY_POLICY),
    (
        "contentsecuritypolicyreportonly",
        header::CONTENT_SECURITY_POLICY_REPORT_ONLY,
    ),
    ("referrerpolicy", header::REFERRER_POLICY),
    ("permissionspolicy", HeaderName::from_static("permissions-policy")),
    ("featurepolicy", HeaderName::from_static("feature-policy")),
    ("customframeoptionsvalue", header::X_FRAME_OPTIONS),
];

/// The boolean options that set a header. Each entry has the option, another option that overrides the
/// header's value, the header, and its default value.
const FLAG_OPTIONS: [(&str, Option<&str>, HeaderName, &str); 3] = [
    (
        "framedeny",
        Some("customframeoptionsvalue"),
        header::X_FRAME_OPTIONS,
        "DENY",
    ),
    (
        "contenttypenosniff",
        None,
        header::X_CONTENT_TYPE_OPTIONS,
        "nosniff",
    ),
    (
        "browserxssfilter",
        Some("custombrowserxssvalue"),
        header::X_XSS_PROTECTION,
        "1; mode=block",
    ),
];

pub fn build(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    let is_development = options.flag("isdevelopment")?;
    let seconds = options
        .number::<u64>("stsseconds")?
        .filter(|seconds| *seconds > 0);
    let subdomains = if options.flag("stsincludesubdomains")? {
        "; includeSubDomains"
    } else {
        ""
    };
    let preload = if options.flag("stspreload")? {
        "; preload"
    } else {
        ""
    };
    let hsts = seconds
        .map(|seconds| header_value(&format!("max-age={seconds}{subdomains}{preload}")))
        .transpose()?;
    let hosts = options
        .list("allowedhosts")
        .into_iter()
        .map(str::to_lowercase)
        .collect();
    let mut response = security(options)?;
    // Custom headers come last, so that they can override the security headers.
    response.extend(edits(options, "customresponseheaders")?);
    Ok(Arc::new(Headers {
        request: edits(options, "customrequestheaders")?,
        response,
        hsts: hsts.filter(|_| !is_development),
        forces_hsts: options.flag("forcestsheader")?,
        hosts: if is_development { Vec::new() } else { hosts },
        cors: Cors::read(options)?,
    }))
}

fn security(options: &Options<'_>) -> Result<Vec<HeaderEdit>, LabelError> {
    let mut edits = Vec::new();
    for (option, name) in VALUE_OPTIONS {
        if let Some(value) = options.non_empty(option) {
            edits.push(HeaderEdit::Set(name, header_value(value)?));
        }
    }
    for (option, other, name, value) in FLAG_OPTIONS {
        let is_on = options.flag(option)?;
        match other.and_then(|other| options.non_empty(other)) {
            Some(value) => edits.push(HeaderEdit::Set(name, header_value(value)?)),
            None if is_on => edits.push(HeaderEdit::Set(name, HeaderValue::from_static(value))),
            None => (),
        }
    }
    Ok(edits)
}

fn edits(options: &Options<'_>, option: &str) -> Result<Vec<HeaderEdit>, LabelError> {
    let pairs = options.nested(option).into_iter();
    let edits = pairs.map(|(name, value)| {
        Ok(match value.is_empty() {
            true => HeaderEdit::Remove(header_name(name)?),
            false => HeaderEdit::Set(header_name(name)?, header_value(value)?),
        })
    });
    edits.collect()
}

impl Middleware for Headers {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        // Check the host before any header changes, because `Host` may be rewritten for the service.
        if !self.hosts.is_empty() && !self.hosts.iter().any(|host| host == context.request.host) {
            return Flow::Reply(Reply::with_text(StatusCode::INTERNAL_SERVER_ERROR, "Bad Host"));
        }
        if let Some(cors) = &self.cors {
            if let Some(reply) = cors.preflight(context) {
                return Flow::Reply(reply);
            }
            context.state.origin = context.header(&ORIGIN).cloned();
        }
        context.state.is_tls = context.is_https();
        context.changes.headers.extend_from_slice(&self.request);
        Flow::Next
    }

    fn response(&self, context: &mut ResponseContext<'_>) {
        if let Some(value) = &self.hsts
            && (context.state.is_tls || self.forces_hsts)
        {
            let edit = HeaderEdit::Set(header::STRICT_TRANSPORT_SECURITY, value.clone());
            context.changes.headers.push(edit);
        }
        context.changes.headers.extend_from_slice(&self.response);
        if let Some(cors) = &self.cors {
            cors.response(context);
        }
    }

    fn restricts_access(&self) -> bool {
        !self.hosts.is_empty()
    }
}
