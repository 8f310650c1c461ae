//! Parses and prints rules, which consist of `Matcher(values)`, `&&`, `||`, `!` and parentheses. Traefik
//! parses rules as Go expressions (`pkg/rules/parser.go`). So strings in backticks are raw, and strings in
//! double quotes may contain escapes.

use std::fmt::{self, Display, Formatter, Write};

use crate::label_problem::{LabelError, invalid};

/// Max nesting depth of parentheses and `!`, so that no label exhausts the stack.
const MAX_DEPTH: usize = 50;

/// All matchers. The last three belong to Traefik v2; see [`super::traefik_v2`].
const MATCHERS: &[&str] = &[
    "Host",
    "HostRegexp",
    "Path",
    "PathPrefix",
    "PathRegexp",
    "Method",
    "Header",
    "HeaderRegexp",
    "Query",
    "QueryRegexp",
    "ClientIP",
    "HostHeader",
    "Headers",
    "HeadersRegexp",
];

/// A parsed rule. `And` and `Or` have at least two parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expression {
    Call(Call),
    Not(Box<Expression>),
    And(Vec<Expression>),
    Or(Vec<Expression>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    pub name: &'static str,
    pub values: Vec<String>,
}

/// Parses a rule. An error says what is wrong and where.
pub fn parse(text: &str) -> Result<Expression, LabelError> {
    let mut parser = Parser {
        text,
        at: 0,
        depth: 0,
    };
    let expression = parser.or()?;
    match parser.peek() {
        None => Ok(expression),
        Some(')') => Err(parser.error("there is no `(` for this `)`")),
        Some(_) => Err(parser.error("`&&` or `||` is missing")),
    }
}

/// Combines `parts` with [`Expression::And`] or [`Expression::Or`]. A single part is returned unchanged.
pub fn join(mut parts: Vec<Expression>, combine: fn(Vec<Expression>) -> Expression) -> Expression {
    if parts.len() == 1 {
        parts.remove(0)
    } else {
        combine(parts)
    }
}

struct Parser<'a> {
    text: &'a str,
    /// The position in `text`, in bytes.
    at: usize,
    depth: usize,
}

impl<'a> Parser<'a> {
    fn or(&mut self) -> Result<Expression, LabelError> {
        self.list("||", Parser::and, Expression::Or)
    }

    fn and(&mut self) -> Result<Expression, LabelError> {
        self.list("&&", Parser::unary, Expression::And)
    }

    fn list(
        &mut self,
        operator: &str,
        part: fn(&mut Self) -> Result<Expression, LabelError>,
        combine: fn(Vec<Expression>) -> Expression,
    ) -> Result<Expression, LabelError> {
        let mut parts = vec![part(self)?];
        while self.take(operator) {
            parts.push(part(self)?);
        }
        Ok(join(parts, combine))
    }

    fn unary(&mut self) -> Result<Expression, LabelError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(self.error("the parentheses are nested too deep"));
        }
        let expression = if self.take("!") {
            Expression::Not(Box::new(self.unary()?))
        } else if self.take("(") {
            let inner = self.or()?;
            if !self.take(")") {
                return Err(self.error("`)` is missing"));
            }
            inner
        } else {
            Expression::Call(self.call()?)
        };
        self.depth -= 1;
        Ok(expression)
    }

    fn call(&mut self) -> Result<Call, LabelError> {
        let name: String = self
            .rest()
            .chars()
            .take_while(char::is_ascii_alphanumeric)
            .collect();
        if name.is_empty() {
            return Err(self.error("a matcher such as Host(`example.com`) is missing"));
        }
        // Traefik accepts `Host`, `host` and `HOST`.
        let Some(name) = MATCHERS
            .iter()
            .copied()
            .find(|known| known.eq_ignore_ascii_case(&name))
        else {
            return Err(self.error(&format!(
                "there is no matcher `{name}`; there are {}",
                MATCHERS[..11].join(", ")
            )));
        };
        let start = self.at;
        self.at += name.len();
        if self.peek() == Some(':') {
            self.at = start;
            return Err(self.error(&format!("this is the syntax of Traefik v1; write {name}(`...`)")));
        }
        if !self.take("(") {
            return Err(self.error(&format!("after `{name}`, `(` is missing")));
        }
        let mut values = Vec::new();
        while !self.take(")") {
            values.push(self.value(name)?);
            if !self.take(",") && self.peek() != Some(')') {
                return Err(self.error("`,` or `)` is missing"));
            }
        }
        Ok(Call { name, values })
    }

    fn value(&mut self, name: &str) -> Result<String, LabelError> {
        match self.peek() {
            Some('`') => {
                let inside = &self.rest()[1..];
                let Some(length) = inside.find('`') else {
                    return Err(self.error("the backtick at the end of the value is missing"));
                };
                self.at += length + 2;
                Ok(inside[..length].to_string())
            }
            Some('"') => self.escaped(),
            None => Err(self.error("`)` is missing")),
            Some(_) => Err(self.error(&format!("the value must be in backticks: {name}(`...`)"))),
        }
    }

    /// Reads a string in double quotes.
    fn escaped(&mut self) -> Result<String, LabelError> {
        let mut value = String::new();
        let start = self.at;
        self.at += 1;
        while let Some(character) = self.next() {
            match character {
                '"' => return Ok(value),
                '\\' => value.push(self.escape()?),
                character => value.push(character),
            }
        }
        self.at = start;
        Err(self.error("the double quote at the end of the value is missing"))
    }

    /// Reads an escape sequence (Go's specification, "Rune literals").
    fn escape(&mut self) -> Result<char, LabelError> {
        let start = self.at - 1;
        let character = self.next();
        let length = match character {
            Some('n') => return Ok('\n'),
            Some('r') => return Ok('\r'),
            Some('t') => return Ok('\t'),
            Some(character @ ('\\' | '"')) => return Ok(character),
            Some('x') => 2,
            Some('u') => 4,
            Some('U') => 8,
            _ => 0,
        };
        let code = self
            .rest()
            .get(..length)
            .and_then(|digits| u32::from_str_radix(digits, 16).ok());
        if let Some(decoded) = code.and_then(char::from_u32) {
            self.at += length;
            return Ok(decoded);
        }
        self.at = start;
        let character = character.map(String::from).unwrap_or_default();
        Err(self.error(&format!(
            "inside of double quotes, write `\\\\{character}` for `\\{character}`, or use backticks"
        )))
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn next(&mut self) -> Option<char> {
        let character = self.rest().chars().next()?;
        self.at += character.len_utf8();
        Some(character)
    }

    /// Skips white space, and returns the next character without consuming it.
    fn peek(&mut self) -> Option<char> {
        self.at = self.text.len() - self.rest().trim_start().len();
        self.rest().chars().next()
    }

    fn take(&mut self, token: &str) -> bool {
        self.peek();
        let matches = self.rest().starts_with(token);
        if matches {
            self.at += token.len();
        }
        matches
    }

    fn error(&self, text: &str) -> LabelError {
        let column = self.text[..self.at].chars().count() + 1;
        invalid!("character {column} of the rule: {text}")
    }
}

impl Display for Expression {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Expression::Call(call) => call.fmt(f),
            Expression::Not(inner) => {
                f.write_char('!')?;
                inner.fmt_operand(f, !matches!(**inner, Expression::And(_) | Expression::Or(_)))
            }
            Expression::And(parts) => list(f, parts, " && ", |part| {
                !matches!(part, Expression::And(_) | Expression::Or(_))
            }),
            Expression::Or(parts) => list(f, parts, " || ", |part| !matches!(part, Expression::Or(_))),
        }
    }
}

impl Expression {
    fn fmt_operand(&self, f: &mut Formatter<'_>, is_bare: bool) -> fmt::Result {
        if is_bare {
            write!(f, "{self}")
        } else {
            write!(f, "({self})")
        }
    }
}

fn list(
    f: &mut Formatter<'_>,
    parts: &[Expression],
    operator: &str,
    is_bare: impl Fn(&Expression) -> bool,
) -> fmt::Result {
    for (index, part) in parts.iter().enumerate() {
        if index > 0 {
            f.write_str(operator)?;
        }
        part.fmt_operand(f, is_bare(part))?;
    }
    Ok(())
}

impl Display for Call {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}(", self.name)?;
        for (index, value) in self.values.iter().enumerate() {
            if index > 0 {
                f.write_str(", ")?;
            }
            if value.contains('`') {
                let escaped = value.replace('\\', r"\\").replace('"', "\\\"");
                write!(f, "\"{escaped}\"")?;
            } else {
                write!(f, "`{value}`")?;
            }
        }
        f.write_char(')')
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn expressions() -> impl Strategy<Value = Expression> {
        let call = (
            prop::sample::select(MATCHERS),
            prop::collection::vec("\\PC{0,8}", 0..3),
        );
        let leaf = call.prop_map(|(name, values)| Expression::Call(Call { name, values }));
        leaf.prop_recursive(4, 20, 3, |inner| {
            let parts = prop::collection::vec(inner.clone(), 2..4);
            prop_oneof![
                inner.prop_map(|inner| Expression::Not(Box::new(inner))),
                parts.clone().prop_map(Expression::And),
                parts.prop_map(Expression::Or),
            ]
        })
    }

    proptest! {
        #[test]
        fn expressions_round_trip(expression in expressions()) {
            let text = expression.to_string();
            prop_assert_eq!(parse(&text), Ok(expression), "{}", text);
        }

        #[test]
        fn parser_never_panics(text in "(Host|[()!&|,`\" \\\\]|\\PC){0,20}") {
            drop(parse(&text));
        }
    }

    #[test]
    fn errors_include_cause_and_position() {
        let cases = [
            (
                "",
                "character 1 of the rule: a matcher such as Host(`example.com`) is missing",
            ),
            (
                "HostSNI(`*`)",
                "character 1 of the rule: there is no matcher `HostSNI`; there are Host, HostRegexp, Path, PathPrefix, PathRegexp, \
                 Method, Header, HeaderRegexp, Query, QueryRegexp, ClientIP",
            ),
            ("Host", "character 5 of the rule: after `Host`, `(` is missing"),
            (
                "Host(example.com)",
                "character 6 of the rule: the value must be in backticks: Host(`...`)",
            ),
            (
                "Host('example.com')",
                "character 6 of the rule: the value must be in backticks: Host(`...`)",
            ),
            (
                "Host(`a`) Path(`/b`)",
                "character 11 of the rule: `&&` or `||` is missing",
            ),
            (
                "Host(`a`) &&",
                "character 13 of the rule: a matcher such as Host(`example.com`) is missing",
            ),
            ("(Host(`a`)", "character 11 of the rule: `)` is missing"),
            (
                "Host(`a`))",
                "character 10 of the rule: there is no `(` for this `)`",
            ),
            (
                "Host(`a)",
                "character 6 of the rule: the backtick at the end of the value is missing",
            ),
            (
                "Host(\"a)",
                "character 6 of the rule: the double quote at the end of the value is missing",
            ),
            (
                "Host:a.example.com",
                "character 1 of the rule: this is the syntax of Traefik v1; write Host(`...`)",
            ),
            (
                r#"HostRegexp("a\.b")"#,
                r"character 14 of the rule: inside of double quotes, write `\\.` for `\.`, or use backticks",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(parse(text), Err(invalid!("{expected}")), "{text}");
        }
        let deep = "(".repeat(100_000);
        assert!(parse(&deep).unwrap_err().to_string().ends_with("nested too deep"));
    }

    #[test]
    fn and_binds_tighter_than_or() {
        let written = parse("Host(`1`)||PATH(`2`)&&!header(`3`,`4`,)").unwrap();
        assert_eq!(
            written,
            parse("Host(`1`) || (Path(`2`) && (!(Header(\"3\", \"\\x34\"))))").unwrap()
        );
        assert_eq!(written.to_string(), "Host(`1`) || Path(`2`) && !Header(`3`, `4`)");
    }
}
