//! The rule of a router, such as ``Host(`shop.example.com`) && PathPrefix(`/api`)``, in the syntax of Traefik
//! v3.
//!
//! `rule/syntax.rs` parses and prints rules. `rule/traefik_v2.rs` converts Traefik v2 rules to v3.
//! `rule/matcher.rs` compares a request with one matcher.

mod matcher;
mod syntax;
mod traefik_v2;

use std::collections::BTreeSet;

use crate::label_problem::LabelError;
use matcher::Matcher;
pub use matcher::{HostKey, MatchInput, parse_network};
use syntax::Expression;
pub use traefik_v2::Syntax;

/// A compiled rule that can be matched against requests.
#[derive(Debug)]
pub struct Rule {
    tree: Node,
    hosts: Option<BTreeSet<HostKey>>,
    names: Vec<String>,
}

/// A node of the rule's tree. Negations are pushed down to the matchers, so `!(a && b)` becomes `!a || !b`.
#[derive(Debug)]
enum Node {
    Is(Matcher),
    IsNot(Matcher),
    All(Vec<Node>),
    Any(Vec<Node>),
}

/// How a rule treats a path that some servers interpret as a different path. See [`super::path`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MatchMode {
    /// For a router without access control. Matches like Traefik, except that a negated matcher such as
    /// `!PathPrefix` also excludes other spellings of its path.
    Open,
    /// For a router with access control. Also matches any path that some server might interpret as a matching
    /// path.
    Guarded,
}

impl Rule {
    /// Compiles a rule. For a rule in v2's syntax, also returns its text in v3's syntax.
    pub fn parse(text: &str, syntax: Syntax) -> Result<(Rule, Option<String>), LabelError> {
        let parsed = syntax::parse(text)?;
        let modern = traefik_v2::to_v3(&parsed, syntax);
        let tree = compile(&modern, false)?;
        let mut names = Vec::new();
        tree.names(&mut names);
        let rule = Rule {
            hosts: tree.hosts(),
            names,
            tree,
        };
        Ok((rule, (modern != parsed).then(|| modern.to_string())))
    }

    /// Builds a fallback for an invalid rule. It matches every request that the rule may have been meant to
    /// match, because each invalid part counts as true.
    pub fn approximate(text: &str, syntax: Syntax) -> Rule {
        let parse = |text: &str| {
            Some(widen(
                &traefik_v2::to_v3(&syntax::parse(text).ok()?, syntax),
                false,
            ))
        };
        let tree = parse(text).unwrap_or_else(|| {
            // The rule does not parse, so split it at `&&` and keep the terms that parse. If the rule has
            // `||` or `!`, dropping a term could make it match fewer requests, so match every request
            // instead.
            let parts = (!text.contains(['|', '!'])).then(|| text.split("&&").filter_map(parse).collect());
            Node::All(parts.unwrap_or_default())
        });
        Rule {
            hosts: tree.hosts(),
            names: Vec::new(),
            tree,
        }
    }

    pub fn matches(&self, subject: &MatchInput<'_>, mode: MatchMode) -> bool {
        self.tree.matches(subject, mode)
    }

    /// Returns the only hosts that the rule can match, or `None` if it may match any host.
    pub fn hosts(&self) -> Option<&BTreeSet<HostKey>> {
        self.hosts.as_ref()
    }

    /// Whether a request for this host, in lower case, may match.
    pub fn may_match(&self, host: &str) -> bool {
        let parent = host.split_once('.').map_or("", |(_, parent)| parent);
        self.hosts.as_ref().is_none_or(|keys| {
            keys.contains(&HostKey::Exact(host.to_string()))
                || keys.contains(&HostKey::Wildcard(parent.to_string()))
        })
    }

    /// The names that need a certificate: the values of all `Host` matchers that are not negated, in lower
    /// case.
    pub fn names(&self) -> &[String] {
        &self.names
    }
}

fn compile(expression: &Expression, is_negated: bool) -> Result<Node, LabelError> {
    let children = |parts: &[Expression]| {
        parts
            .iter()
            .map(|part| compile(part, is_negated))
            .collect::<Result<_, _>>()
    };
    Ok(match (expression, is_negated) {
        (Expression::Call(call), false) => Node::Is(Matcher::new(call)?),
        (Expression::Call(call), true) => Node::IsNot(Matcher::new(call)?),
        (Expression::Not(inner), _) => compile(inner, !is_negated)?,
        (Expression::And(parts), false) | (Expression::Or(parts), true) => Node::All(children(parts)?),
        (Expression::Or(parts), false) | (Expression::And(parts), true) => Node::Any(children(parts)?),
    })
}

/// Like [`compile`], but an invalid matcher matches every request, whether it is negated or not.
fn widen(expression: &Expression, is_negated: bool) -> Node {
    let children = |parts: &[Expression]| parts.iter().map(|part| widen(part, is_negated)).collect();
    match (expression, is_negated) {
        (Expression::Call(_), _) => compile(expression, is_negated).unwrap_or(Node::All(Vec::new())),
        (Expression::Not(inner), _) => widen(inner, !is_negated),
        (Expression::And(parts), false) | (Expression::Or(parts), true) => Node::All(children(parts)),
        (Expression::Or(parts), false) | (Expression::And(parts), true) => Node::Any(children(parts)),
    }
}

impl Node {
    fn matches(&self, subject: &MatchInput<'_>, mode: MatchMode) -> bool {
        match (self, mode) {
            (Node::Is(matcher), MatchMode::Open) => matcher.matches(subject),
            (Node::Is(matcher), MatchMode::Guarded) => {
                matcher.matches(subject) || matcher.matches_loosely(subject)
            }
            (Node::IsNot(matcher), MatchMode::Open) => {
                !matcher.matches(subject) && !matcher.matches_loosely(subject)
            }
            (Node::IsNot(matcher), MatchMode::Guarded) => {
                !matcher.matches(subject) || !matcher.matches_loosely(subject)
            }
            (Node::All(nodes), _) => nodes.iter().all(|node| node.matches(subject, mode)),
            (Node::Any(nodes), _) => nodes.iter().any(|node| node.matches(subject, mode)),
        }
    }

    fn hosts(&self) -> Option<BTreeSet<HostKey>> {
        match self {
            Node::Is(matcher) => matcher.host().map(|host| BTreeSet::from([host])),
            Node::IsNot(_) => None,
            Node::All(nodes) => nodes.iter().filter_map(Node::hosts).min_by_key(BTreeSet::len),
            Node::Any(nodes) => {
                let sets: Option<Vec<_>> = nodes.iter().map(Node::hosts).collect();
                Some(sets?.into_iter().flatten().collect())
            }
        }
    }

    fn names(&self, names: &mut Vec<String>) {
        match self {
            Node::Is(matcher) => match matcher.host() {
                Some(HostKey::Exact(name)) if !names.contains(&name) => names.push(name),
                Some(HostKey::Wildcard(name)) => names.push(format!("*.{name}")),
                _ => (),
            },
            Node::IsNot(_) => (),
            Node::All(nodes) | Node::Any(nodes) => nodes.iter().for_each(|node| node.names(names)),
        }
    }
}

#[cfg(test)]
mod tests;
