//! Converts rules from Traefik v2 to v3 syntax. Only v2 has several values in one matcher, `Headers`,
//! ``Query(`key=value`)``, and `{name:regexp}` (from gorilla/mux). Traefik's `pkg/muxer/http/matcher_v2.go`
//! defines what these forms mean.

use super::syntax::{Call, Expression, join};

/// The rule syntax that the label `ruleSyntax` selects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Syntax {
    /// The v3 syntax. Also accepts the v2 forms that have no meaning in v3.
    #[default]
    V3,
    /// The v2 syntax. Here, the value of `HostRegexp` is a literal host name, except for parts of the form
    /// `{name:regexp}`.
    V2,
}

/// The regular expression for a bare `{name}` in a host name. `SEGMENT` is the one for a path.
const LABEL: &str = "[^.]+";
const SEGMENT: &str = "[^/]+";

pub fn to_v3(expression: &Expression, syntax: Syntax) -> Expression {
    let all = |parts: &[Expression]| parts.iter().map(|part| to_v3(part, syntax)).collect();
    match expression {
        Expression::Call(written) => translate(written, syntax),
        Expression::Not(inner) => Expression::Not(Box::new(to_v3(inner, syntax))),
        Expression::And(parts) => Expression::And(all(parts)),
        Expression::Or(parts) => Expression::Or(all(parts)),
    }
}

fn translate(original: &Call, syntax: Syntax) -> Expression {
    let values: Vec<&str> = original.values.iter().map(String::as_str).collect();
    let any = |translate_value: &dyn Fn(&str) -> Expression| {
        join(
            values.iter().map(|value| translate_value(value)).collect(),
            Expression::Or,
        )
    };
    match (original.name, &values[..]) {
        // A matcher without values is invalid in both versions.
        (_, []) => Expression::Call(original.clone()),
        ("Host" | "HostHeader", _) => any(&|value| host(value, "Host")),
        ("HostRegexp", _) if syntax == Syntax::V2 => any(&|value| host(value, "Host")),
        ("HostRegexp", _) => any(&|value| host(value, "HostRegexp")),
        ("Path", _) => any(&|value| match pattern(value, SEGMENT) {
            Some(pattern) => call("PathRegexp", &[&format!("^{pattern}$")]),
            None => call("Path", &[value]),
        }),
        ("PathPrefix", _) => any(&|value| match pattern(value, SEGMENT) {
            Some(pattern) => call("PathRegexp", &[&format!("^{pattern}")]),
            None => call("PathPrefix", &[value]),
        }),
        ("Method" | "ClientIP", _) => any(&|value| call(original.name, &[value])),
        ("Headers", values) => call("Header", values),
        ("HeadersRegexp", values) => call("HeaderRegexp", values),
        ("Query", _) => {
            let pairs: Option<Vec<_>> = values.iter().map(|value| value.split_once('=')).collect();
            match pairs {
                Some(pairs) => join(pairs.into_iter().map(query).collect(), Expression::And),
                None => Expression::Call(original.clone()),
            }
        }
        _ => Expression::Call(original.clone()),
    }
}

fn host(value: &str, plain: &'static str) -> Expression {
    match pattern(value, LABEL) {
        // Host names are lowercased before matching, so a pattern with upper case must ignore case.
        Some(pattern) if pattern.contains(|character: char| character.is_ascii_uppercase()) => {
            call("HostRegexp", &[&format!("(?i)^{pattern}$")])
        }
        Some(pattern) => call("HostRegexp", &[&format!("^{pattern}$")]),
        None => call(plain, &[value]),
    }
}

fn query((key, value): (&str, &str)) -> Expression {
    match pattern(value, ".*") {
        Some(pattern) => call("QueryRegexp", &[key, &format!("^{pattern}$")]),
        None if value.is_empty() => call("QueryRegexp", &[key, ".*"]),
        None => call("Query", &[key, value]),
    }
}

fn call(name: &'static str, values: &[&str]) -> Expression {
    let values = values.iter().map(ToString::to_string).collect();
    Expression::Call(Call { name, values })
}

/// The regular expression for a value such as `{sub:[a-z]+}.example.com`. `None` if the value has no part in
/// braces.
fn pattern(value: &str, default: &str) -> Option<String> {
    let mut pattern = String::new();
    let mut rest = value;
    while let Some((before, inside, after)) = next_part(rest) {
        pattern.push_str(&regex::escape(before));
        let expression = inside
            .split_once(':')
            .map_or(default, |(_, expression)| expression);
        if expression.contains('|') {
            pattern.push_str(&format!("(?:{expression})"));
        } else {
            pattern.push_str(expression);
        }
        rest = after;
    }
    if rest.len() == value.len() {
        return None;
    }
    pattern.push_str(&regex::escape(rest));
    Some(pattern)
}

/// Splits the text at the first `{name}` or `{name:regexp}`. Returns the text before, inside and after the
/// braces. A name begins with a letter, which distinguishes it from a repetition such as `{2}`.
fn next_part(text: &str) -> Option<(&str, &str, &str)> {
    let starts = text.match_indices('{').map(|(at, _)| at);
    let begins_name =
        |at: &usize| text[at + 1..].starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
    // Skip a brace that belongs to an escape of a regular expression, such as `\p{Latin}`.
    let is_escape = |at: &usize| {
        [r"\p", r"\P", r"\x"]
            .iter()
            .any(|escape| text[..*at].ends_with(escape))
    };
    let start = starts.filter(|at| !is_escape(at)).find(begins_name)?;
    let mut depth = 0;
    let end = text[start..].char_indices().find_map(|(at, character)| {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => (),
        }
        (depth == 0).then_some(start + at)
    })?;
    Some((&text[..start], &text[start + 1..end], &text[end + 1..]))
}

#[cfg(test)]
mod tests {
    use super::super::syntax::parse;
    use super::*;

    #[test]
    fn translates_v2_rules_to_v3() {
        let cases = [
            ("Host(`a.com`, `b.com`)", "Host(`a.com`) || Host(`b.com`)"),
            (
                "Host(`a.com`, `b.com`) && PathPrefix(`/x`,`/y`)",
                "(Host(`a.com`) || Host(`b.com`)) && (PathPrefix(`/x`) || PathPrefix(`/y`))",
            ),
            ("!Host(`a.com`, `b.com`)", "!(Host(`a.com`) || Host(`b.com`))"),
            ("HostRegexp(`{host:.+}`)", "HostRegexp(`^.+$`)"),
            (
                "hostregexp(`{sub:[a-z]{2,3}}.a.com`)",
                r"HostRegexp(`^[a-z]{2,3}\.a\.com$`)",
            ),
            ("Host(`{sub:a|b}.a.com`)", r"HostRegexp(`^(?:a|b)\.a\.com$`)"),
            (
                "HostRegexp(`a.com`, `{sub}.a.com`)",
                r"HostRegexp(`a.com`) || HostRegexp(`^[^.]+\.a\.com$`)",
            ),
            ("HostRegexp(`{any:[A-Z]+}`)", "HostRegexp(`(?i)^[A-Z]+$`)"),
            ("Path(`/css{path:(/.*)?}`)", "PathRegexp(`^/css(/.*)?$`)"),
            ("PathPrefix(`/{id:[0-9]+}/x`)", "PathRegexp(`^/[0-9]+/x`)"),
            ("Headers(`X-A`, `b`)", "Header(`X-A`, `b`)"),
            ("HeadersRegexp(`X-A`, `b{x:1}`)", "HeaderRegexp(`X-A`, `b{x:1}`)"),
            ("Query(`a=1`, `b=`)", "Query(`a`, `1`) && QueryRegexp(`b`, `.*`)"),
            ("Method(`GET`, `POST`)", "Method(`GET`) || Method(`POST`)"),
        ];
        for (old, new) in cases {
            assert_eq!(to_v3(&parse(old).unwrap(), Syntax::V3).to_string(), new);
            assert_eq!(
                to_v3(&parse(new).unwrap(), Syntax::V3).to_string(),
                new,
                "v3 stays as it is"
            );
        }
    }

    #[test]
    fn plain_names_differ_between_the_versions() {
        let old = parse("HostRegexp(`a.com`)").unwrap();
        assert_eq!(to_v3(&old, Syntax::V2).to_string(), "Host(`a.com`)");
    }
}
