//! Reads the labels `traefik.http.services.NAME.loadbalancer.*`. They set a service's port and how the
//! gateway talks to its tasks.

use sha1::{Digest, Sha1};

use super::grouping::LabelGroup;
use super::value_parser::{Options, parse_port};
use crate::label_problem::{LabelError, Problem, Severity, invalid};

/// A *target* is the destination of a router's requests. Traefik calls it a service. One swarm service can
/// define several targets, with different ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetSpec {
    pub name: String,
    /// The tasks' port, or why the target has no port.
    pub port: Result<u16, LabelError>,
    pub scheme: Scheme,
    pub passes_host: bool,
    pub sticky: Option<Sticky>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    Http,
    /// HTTPS. The task's certificate is not verified, because the gateway cannot know which certificate to
    /// expect.
    Https,
    /// HTTP/2 without TLS.
    H2c,
}

/// A cookie that routes a client to the same task again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sticky {
    pub name: String,
    /// What follows `NAME=VALUE` in `Set-Cookie`, such as `; Path=/; HttpOnly`.
    pub attributes: String,
}

/// Parses the targets of a service. `name` is the name of the swarm service. `port` is the value of
/// `skep.http.port`, the default for all targets.
pub fn parse(
    name: &str,
    mut services: Vec<LabelGroup>,
    port: Option<&str>,
    problems: &mut Vec<Problem>,
) -> Vec<TargetSpec> {
    if services.is_empty() {
        services.push(LabelGroup {
            name: name.to_string(),
            label: format!("traefik.http.services.{name}"),
            ..LabelGroup::default()
        });
    }
    let targets = services.iter().map(|service| {
        target(service, port).unwrap_or_else(|error| {
            problems.push(Problem::new(Severity::Error, &service.label, &error));
            TargetSpec::closed(&service.name, error)
        })
    });
    targets.collect()
}

impl TargetSpec {
    fn closed(name: &str, reason: LabelError) -> TargetSpec {
        TargetSpec {
            name: name.to_string(),
            port: Err(reason),
            scheme: Scheme::Http,
            passes_host: true,
            sticky: None,
        }
    }
}

fn target(service: &LabelGroup, port: Option<&str>) -> Result<TargetSpec, LabelError> {
    if let Some(reason) = &service.refused {
        return Err(reason.clone());
    }
    let options = Options::new(&service.fields, "loadbalancer.");
    let Some(port) = options.text("server.port").or(port) else {
        // A missing port is not reported as a label problem here. Instead, each router that uses the target
        // shows the reason in its state.
        let reason = invalid!(
            "its service has no port: write `{}.loadbalancer.server.port=80`, or whichever it is",
            service.label
        );
        return Ok(TargetSpec::closed(&service.name, reason));
    };
    Ok(TargetSpec {
        name: service.name.clone(),
        port: Ok(parse_port(port)?),
        scheme: match options
            .text("server.scheme")
            .unwrap_or("http")
            .to_lowercase()
            .as_str()
        {
            "http" | "" => Scheme::Http,
            "https" => Scheme::Https,
            "h2c" => Scheme::H2c,
            other => return Err(invalid!("the scheme `{other}` must be http, https or h2c")),
        },
        passes_host: options.text("passhostheader").is_none() || options.flag("passhostheader")?,
        sticky: sticky(&service.name, &options)?,
    })
}

/// Parses the sticky cookie options like Traefik's `pkg/server/service/loadbalancer/sticky.go`. The
/// attributes are in the order of Go's `http.Cookie`.
fn sticky(service: &str, options: &Options<'_>) -> Result<Option<Sticky>, LabelError> {
    let is_off = |name| {
        options
            .text(name)
            .is_some_and(|value| !value.eq_ignore_ascii_case("true"))
    };
    if !options.has("sticky.cookie") || is_off("sticky") || is_off("sticky.cookie") {
        return Ok(None);
    }
    let text = |name: &str| {
        let value = options.text(&format!("sticky.cookie.{name}")).unwrap_or_default();
        let is_valid = value
            .bytes()
            .all(|byte| (b' '..=b'~').contains(&byte) && byte != b';');
        if is_valid {
            Ok(value)
        } else {
            Err(invalid!(
                "`sticky.cookie.{name}` has a character that no cookie may have"
            ))
        }
    };
    let mut attributes = match options.text("sticky.cookie.path") {
        Some(_) => format!("; Path={}", text("path")?),
        None => String::from("; Path=/"),
    };
    if !text("domain")?.is_empty() {
        attributes.push_str(&format!("; Domain={}", text("domain")?));
    }
    match options.number::<i64>("sticky.cookie.maxage")?.unwrap_or_default() {
        0 => (),
        seconds => attributes.push_str(&format!("; Max-Age={}", seconds.max(0))),
    }
    if options.flag("sticky.cookie.httponly")? {
        attributes.push_str("; HttpOnly");
    }
    if options.flag("sticky.cookie.secure")? {
        attributes.push_str("; Secure");
    }
    attributes.push_str(match text("samesite")?.to_lowercase().as_str() {
        "" => "",
        "none" => "; SameSite=None",
        "lax" => "; SameSite=Lax",
        "strict" => "; SameSite=Strict",
        other => {
            return Err(invalid!(
                "`sticky.cookie.samesite`: `{other}` must be none, lax or strict"
            ));
        }
    });
    let name = match text("name")? {
        // The default name is a hash of the service's name, so that services behind one host have different
        // cookies.
        "" => {
            let hash = Sha1::digest(service.as_bytes());
            format!("_{}", hex::encode(&hash[..3]))
        }
        name if name.contains([' ', '=', ',', '"']) => {
            return Err(invalid!("`{name}` is not a cookie name"));
        }
        name => name.to_string(),
    };
    Ok(Some(Sticky { name, attributes }))
}
