//! Parses placement constraints (`--constraint node.role==manager`) and checks whether a node meets them.
//! Returns the errors "key ... is invalid" and "constraint expected one operator". `scheduler/filter.rs`
//! checks a task's other requirements.
//!
//! In Swarm: swarmkit manager/constraint/constraint.go.

use std::net::IpAddr;

use ipnet::IpNet;
use skep_model::*;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    key: String,
    equal: bool,
    value: String,
}

/// Parses one constraint. Errors have the same text as in Swarm.
pub fn parse(text: &str) -> Result<Constraint, InvalidValue> {
    let (key, equal, value) = if let Some((key, value)) = text.split_once("==") {
        (key, true, value)
    } else if let Some((key, value)) = text.split_once("!=") {
        (key, false, value)
    } else {
        return Err(invalid!("constraint expected one operator from ==, !="));
    };
    let key = key.trim();
    let value = value.trim();
    if !is_key(key) {
        return Err(invalid!("key '{key}' is invalid"));
    }
    if !is_value(value) {
        return Err(invalid!("value '{value}' is invalid"));
    }
    Ok(Constraint {
        key: key.to_string(),
        equal,
        value: value.to_string(),
    })
}

/// The valid keys of constraints, for error messages.
pub const KNOWN_KEYS: &str = "node.id, node.hostname, node.ip, node.role, node.platform.os, node.platform.arch, node.labels.NAME and engine.labels.NAME";

/// Parses one constraint and refuses unknown keys. Swarm accepts an unknown key, although no node can meet
/// such a constraint.
pub fn parse_known(text: &str) -> Result<Constraint, InvalidValue> {
    let constraint = parse(text)?;
    if node_value(&constraint.key, &Node::default()).is_some() {
        return Ok(constraint);
    }
    let key = &constraint.key;
    Err(invalid!("key '{key}' is not known: {KNOWN_KEYS} are"))
}

/// Parses constraints that are separated by commas, and refuses unknown keys.
pub fn parse_list(text: &str) -> Result<Vec<Constraint>, InvalidValue> {
    text.split(',').map(parse_known).collect()
}

/// Whether the key matches the regular expression `^(?i)[a-z_][a-z0-9\-_.]+$`.
fn is_key(key: &str) -> bool {
    let mut bytes = key.bytes();
    bytes.next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_')
        && key.len() > 1
        && bytes.all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// Whether the value matches the regular expression `^(?i)[a-z0-9:\-_\s\.\*\(\)\?\+\[\]\\\^\$\|\/]+$`.
fn is_value(value: &str) -> bool {
    !value.is_empty()
        && value.bytes().all(|b| {
            b.is_ascii_alphanumeric() || b.is_ascii_whitespace() || br":-_.*()?+[]\^$|/".contains(&b)
        })
}

/// Parses all constraints, or returns `None` if any is invalid. Invalid constraints cannot be stored, and no
/// node meets them.
pub fn parse_all(texts: &[String]) -> Option<Vec<Constraint>> {
    texts.iter().map(|t| parse(t).ok()).collect()
}

/// Whether the node meets all constraints. A missing label counts as "". No node meets a constraint with an
/// unknown key.
pub fn all_met(constraints: &[Constraint], node: &Node) -> bool {
    constraints.iter().all(|c| c.is_met(node))
}

/// Whether the node meets the placement constraints of a task spec.
pub fn allows_node(spec: &TaskSpec, node: &Node) -> bool {
    first_unmet(spec.constraints(), node).is_none()
}

/// Says why a global service or job has no task.
pub const NO_NODE: &str = "no node meets its constraints";

/// Returns the first constraint that the node does not meet, and the value that the node has for that
/// constraint's key.
pub fn first_unmet<'a>(texts: &'a [String], node: &'a Node) -> Option<(&'a str, &'a str)> {
    let mut texts = texts.iter().map(|text| (text, parse(text)));
    let (text, constraint) = texts.find(|(_, parsed)| !parsed.as_ref().is_ok_and(|c| c.is_met(node)))?;
    let actual = constraint
        .ok()
        .and_then(|constraint| node_value(&constraint.key, node));
    Some((text, actual.unwrap_or_default()))
}

impl Constraint {
    /// Whether the constraint names a single node.
    pub fn is_pin(&self) -> bool {
        match self.key.to_ascii_lowercase().as_str() {
            "node.id" | "node.hostname" => self.equal,
            "node.ip" => self.equal && self.value.parse::<IpAddr>().is_ok(),
            _ => false,
        }
    }

    pub fn is_met(&self, node: &Node) -> bool {
        let Some(value) = node_value(&self.key, node) else {
            return false;
        };
        match self.key.to_ascii_lowercase().as_str() {
            "node.ip" => self.compare_address(value),
            "node.platform.arch" => self.compare(&[value, normalize_arch(value)]),
            _ => self.compare(&[value]),
        }
    }

    fn compare(&self, actual: &[&str]) -> bool {
        actual.iter().any(|a| a.eq_ignore_ascii_case(&self.value)) == self.equal
    }

    fn compare_address(&self, address: &str) -> bool {
        let Ok(address) = address.parse::<IpAddr>() else {
            return false;
        };
        if let Ok(expected) = self.value.parse::<IpAddr>() {
            return (expected == address) == self.equal;
        }
        match self.value.parse::<IpNet>() {
            Ok(net) => net.contains(&address) == self.equal,
            Err(_) => false,
        }
    }
}

/// Returns the node's value for a constraint key or preference key. A missing value gives "", and an unknown
/// key gives `None`.
pub fn node_value<'a>(key: &str, node: &'a Node) -> Option<&'a str> {
    let description = node.description.as_ref();
    let platform = description.and_then(|d| d.platform.as_ref());
    match key.to_ascii_lowercase().as_str() {
        "node.id" => Some(&node.id),
        "node.hostname" => Some(description.map_or("", |d| &d.hostname)),
        "node.ip" => Some(&node.address),
        "node.role" => Some(node.spec.role().as_str()),
        "node.platform.os" => Some(platform.map_or("", |p| &p.os)),
        "node.platform.arch" => Some(platform.map_or("", |p| &p.architecture)),
        _ => label_value(key, node),
    }
}

/// The value of `node.labels.X` or `engine.labels.X`. Returns "" if the node has no such label, and `None`
/// for any other key. The prefix is case-insensitive, but the label's name is case-sensitive.
fn label_value<'a>(key: &str, node: &'a Node) -> Option<&'a str> {
    let after = |prefix: &str| -> Option<&str> {
        let head = key.get(..prefix.len())?;
        let name = key.get(prefix.len()..)?;
        (head.eq_ignore_ascii_case(prefix) && !name.is_empty()).then_some(name)
    };
    if let Some(name) = after("node.labels.") {
        let labels = &node.spec.labels;
        return Some(labels.get(name).map_or("", String::as_str));
    }
    let name = after("engine.labels.")?;
    let labels = node.description.as_ref().map(|d| &d.engine_labels);
    Some(labels.and_then(|l| l.get(name)).map_or("", String::as_str))
}

/// Translates the kernel's name of an architecture into the name that registries use.
pub fn normalize_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Whether the node matches any of the platforms. An empty field or an empty list matches everything.
pub fn fits_platform(node: &Node, platforms: &[Platform]) -> bool {
    let node_platform = node.description.as_ref().and_then(|d| d.platform.as_ref());
    platforms.is_empty()
        || node_platform.is_some_and(|node_platform| {
            platforms.iter().any(|p| {
                let arch = normalize_arch(&p.architecture);
                (arch.is_empty() || arch == normalize_arch(&node_platform.architecture))
                    && (p.os.is_empty() || p.os == node_platform.os)
            })
        })
}

/// Whether the node has this architecture, as registries name it.
pub fn has_architecture(node: &Node, architecture: &str) -> bool {
    let platform = node.description.as_ref().and_then(|d| d.platform.as_ref());
    platform.is_some_and(|platform| normalize_arch(&platform.architecture) == architecture)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node() -> Node {
        let mut node = Node {
            id: "node1".into(),
            address: "192.168.50.7".into(),
            ..Default::default()
        };
        node.spec.labels.insert("zone".into(), "East".into());
        node.description = Some(NodeDescription {
            hostname: "host-1".into(),
            platform: Some(Platform {
                architecture: "x86_64".into(),
                os: "linux".into(),
            }),
            ..Default::default()
        });
        node
    }

    fn met(text: &str) -> bool {
        all_met(&[parse(text).unwrap()], &node())
    }

    #[test]
    fn parsing_and_error_messages() {
        assert_eq!(
            parse("zone=a").unwrap_err().to_string(),
            "constraint expected one operator from ==, !="
        );
        assert_eq!(parse("a b==c").unwrap_err().to_string(), "key 'a b' is invalid");
        assert_eq!(
            parse("node.id==ä").unwrap_err().to_string(),
            "value 'ä' is invalid"
        );
        assert_eq!(parse("node.id==").unwrap_err().to_string(), "value '' is invalid");
        assert!(parse("node.labels.a == x y").is_ok());
    }

    #[test]
    fn matching() {
        assert!(met("node.labels.zone==east"));
        assert!(!met("node.labels.Zone==east"));
        assert!(met("NODE.LABELS.zone!=west"));
        assert!(met("node.labels.none!=x"));
        assert!(!met("engine.labels.none==x"));
        assert!(met("node.hostname==HOST-1"));
        assert!(met("node.platform.arch==amd64") && met("node.platform.arch==x86_64"));
        assert!(!met("node.platform.arch!=amd64"));
        assert!(met("node.ip==192.168.50.0/24") && !met("node.ip!=192.168.50.7"));
        assert!(met("node.role==worker") && !met("node.role==manager"));
        assert!(!met("node.colour!=red"));
    }
}
