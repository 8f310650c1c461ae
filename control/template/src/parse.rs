//! Parses the structure of a template: `if`, `with`, `range`, variables and pipelines. Limits the nesting
//! depth. Rejects unknown functions and variables ("not defined"), and the keywords `define` and `block` ("is
//! not supported").

use std::ops::Range;

use super::functions;
use super::lex::{Segment, TemplateError, Token, TokenKind, syntax_error, tokenize};

/// The maximum nesting depth. Handwritten templates stay far below it.
const MAX_DEPTH: usize = 100;

#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    /// Plain text, as its position in the template.
    Text(std::ops::Range<usize>),
    /// Prints the pipeline's value, unless the pipeline assigns the value to a variable.
    Print(Pipeline),
    /// An `if` or `with` block. Inside a `with` block, `.` stands for the pipeline's value.
    If {
        is_with: bool,
        pipeline: Pipeline,
        then: Vec<Node>,
        otherwise: Vec<Node>,
    },
    Range {
        pipeline: Pipeline,
        body: Vec<Node>,
        otherwise: Vec<Node>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Pipeline {
    /// The names of the variables that receive the pipeline's value. Each name includes its dollar sign.
    pub variables: Vec<String>,
    /// Whether the variables are new (`:=`).
    pub declares: bool,
    pub commands: Vec<Command>,
}

/// A value, or a function with its arguments.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    pub operands: Vec<Operand>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Operand {
    pub base: Term,
    pub fields: Vec<String>,
    /// The byte range of the operand in the template's text.
    pub source: Range<usize>,
    /// The position that Go reports in errors. In a chain of fields, this is the position of the second
    /// field.
    pub at: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Term {
    Dot,
    Variable(String),
    Function(String),
    Text(Vec<u8>),
    Number(i64),
    Bool(bool),
    Pipeline(Box<Pipeline>),
}

pub fn parse(text: &str, is_secret_or_config: bool) -> Result<Vec<Node>, TemplateError> {
    let mut parser = Parser {
        text,
        is_secret_or_config,
        segments: tokenize(text)?.into_iter(),
        variables: vec!["$".to_string()],
        depth: 0,
    };
    let (nodes, end) = parser.list()?;
    match end {
        None => Ok(nodes),
        Some((at, keyword, _)) => Err(syntax_error(text, at, format!("unexpected {{{{{keyword}}}}}"))),
    }
}

/// The action that ended a list of nodes: its position, its keyword (`end` or `else`), and the tokens after
/// the keyword.
type Terminator = Option<(usize, String, Vec<Token>)>;

struct Parser<'a> {
    text: &'a str,
    is_secret_or_config: bool,
    segments: std::vec::IntoIter<Segment>,
    variables: Vec<String>,
    depth: usize,
}

impl Parser<'_> {
    fn error(&self, at: usize, reason: impl Into<String>) -> TemplateError {
        syntax_error(self.text, at, reason)
    }

    fn descend(&mut self, at: usize) -> Result<(), TemplateError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(self.error(at, "max expression depth exceeded"));
        }
        Ok(())
    }

    fn list(&mut self) -> Result<(Vec<Node>, Terminator), TemplateError> {
        let mut nodes = Vec::new();
        while let Some(segment) = self.segments.next() {
            let (at, mut tokens) = match segment {
                Segment::Text(text) => {
                    nodes.push(Node::Text(text));
                    continue;
                }
                Segment::Action(at, tokens) => (at, tokens),
            };
            let keyword = match tokens.first().map(|token| &token.kind) {
                Some(TokenKind::Name(name)) => name.clone(),
                _ => String::new(),
            };
            match keyword.as_str() {
                "end" | "else" => return Ok((nodes, Some((at, keyword, tokens.split_off(1))))),
                "if" | "with" | "range" => nodes.push(self.block(at, &keyword, &tokens[1..])?),
                "define" | "template" | "block" | "break" | "continue" => {
                    return Err(self.error(at, format!("{{{{{keyword}}}}} is not supported")));
                }
                _ => nodes.push(Node::Print(self.pipeline(at, &tokens)?)),
            }
        }
        Ok((nodes, None))
    }

    fn block(&mut self, at: usize, keyword: &str, tokens: &[Token]) -> Result<Node, TemplateError> {
        self.descend(at)?;
        let outer_len = self.variables.len();
        let pipeline = self.pipeline(at, tokens)?;
        let (body, end) = self.list()?;
        let otherwise = self.else_branch(keyword, end)?;
        self.variables.truncate(outer_len);
        self.depth -= 1;
        Ok(match keyword {
            "range" => Node::Range {
                pipeline,
                body,
                otherwise,
            },
            _ => Node::If {
                is_with: keyword == "with",
                pipeline,
                then: body,
                otherwise,
            },
        })
    }

    /// Parses the `else` branch up to `{{end}}`. `{{else if}}` starts a nested block that shares the same
    /// `{{end}}`.
    fn else_branch(&mut self, keyword: &str, end: Terminator) -> Result<Vec<Node>, TemplateError> {
        let Some((at, terminator, tokens)) = end else {
            return Err(self.error(self.text.len(), "unexpected EOF"));
        };
        if terminator == "end" {
            return Ok(Vec::new());
        }
        match tokens.first().map(|token| &token.kind) {
            None => match self.list()? {
                (nodes, Some((_, terminator, _))) if terminator == "end" => Ok(nodes),
                (_, Some((at, ..))) => Err(self.error(at, "expected end; found {{else}}")),
                (_, None) => Err(self.error(self.text.len(), "unexpected EOF")),
            },
            Some(TokenKind::Name(next)) if next == keyword && keyword != "range" => {
                Ok(vec![self.block(at, keyword, &tokens[1..])?])
            }
            Some(_) => Err(self.error(at, "unexpected words in else")),
        }
    }

    fn pipeline(&mut self, at: usize, tokens: &[Token]) -> Result<Pipeline, TemplateError> {
        let mut rest = tokens;
        let pipeline = self.pipeline_prefix(at, &mut rest)?;
        match rest.first() {
            None => Ok(pipeline),
            Some(token) => Err(self.unexpected(token)),
        }
    }

    fn unexpected(&self, token: &Token) -> TemplateError {
        let snippet = &self.text[token.from..token.to];
        self.error(token.from, format!("unexpected {snippet:?} in command"))
    }

    /// Parses a pipeline up to a closing parenthesis or the end of the action.
    fn pipeline_prefix(&mut self, at: usize, tokens: &mut &[Token]) -> Result<Pipeline, TemplateError> {
        let (variables, declares) = self.assignment(tokens)?;
        let mut commands = vec![self.command(at, tokens)?];
        while let Some(TokenKind::Punct("|")) = tokens.first().map(|token| &token.kind) {
            *tokens = &tokens[1..];
            commands.push(self.command(at, tokens)?);
        }
        // Declare the variable only after parsing its value, because the value must not refer to the
        // variable.
        if declares {
            self.variables.extend(variables.iter().cloned());
        }
        Ok(Pipeline {
            variables,
            declares,
            commands,
        })
    }

    /// Parses the start of an assignment: `$x :=`, `$x =` or `$k, $v :=`.
    fn assignment(&mut self, tokens: &mut &[Token]) -> Result<(Vec<String>, bool), TemplateError> {
        let kind_at = |index: usize| tokens.get(index).map(|token| &token.kind);
        let (names, sign) = match (kind_at(0), kind_at(1), kind_at(2), kind_at(3)) {
            (Some(TokenKind::Variable(variable)), Some(TokenKind::Punct(sign @ (":=" | "="))), ..) => {
                (vec![variable.clone()], *sign)
            }
            (
                Some(TokenKind::Variable(key)),
                Some(TokenKind::Punct(",")),
                Some(TokenKind::Variable(value)),
                Some(TokenKind::Punct(sign @ (":=" | "="))),
            ) => (vec![key.clone(), value.clone()], *sign),
            _ => return Ok((Vec::new(), false)),
        };
        if sign == "="
            && let Some(name) = names.iter().find(|name| !self.variables.contains(name))
        {
            return Err(self.error(tokens[0].from, format!("undefined variable {name:?}")));
        }
        *tokens = &tokens[names.len() * 2..];
        Ok((names, sign == ":="))
    }

    fn command(&mut self, at: usize, tokens: &mut &[Token]) -> Result<Command, TemplateError> {
        let mut operands: Vec<Operand> = Vec::new();
        while let Some(token) = tokens.first() {
            if matches!(token.kind, TokenKind::Punct("|" | ")")) {
                break;
            }
            operands.push(self.operand(tokens)?);
        }
        let Some(first) = operands.first() else {
            return Err(self.error(at, "missing value for command"));
        };
        let is_called = matches!(first.base, Term::Function(_));
        if operands.len() > 1 && !is_called {
            let snippet = &self.text[first.source.clone()];
            let text = format!("can't give argument to non-function {snippet}");
            return Err(self.error(first.at, text));
        }
        Ok(Command { operands })
    }

    fn operand(&mut self, tokens: &mut &[Token]) -> Result<Operand, TemplateError> {
        let token = tokens[0].clone();
        *tokens = &tokens[1..];
        let mut operand = Operand {
            base: Term::Dot,
            fields: Vec::new(),
            source: token.from..token.to,
            at: token.from,
        };
        operand.base = match token.kind.clone() {
            TokenKind::Dot => Term::Dot,
            TokenKind::Field(name) => {
                operand.fields.push(name);
                Term::Dot
            }
            TokenKind::Variable(name) if self.variables.contains(&name) => Term::Variable(name),
            TokenKind::Variable(name) => {
                return Err(self.error(token.from, format!("undefined variable {name:?}")));
            }
            TokenKind::Text(text) => Term::Text(text),
            TokenKind::Number(number) => Term::Number(number),
            TokenKind::Name(name) if name == "true" || name == "false" => Term::Bool(name == "true"),
            TokenKind::Name(name) if functions::is_known(&name, self.is_secret_or_config) => {
                Term::Function(name)
            }
            TokenKind::Name(name) => {
                return Err(self.error(token.from, format!("function {name:?} not defined")));
            }
            TokenKind::Punct("(") => {
                self.descend(token.from)?;
                let inner = self.pipeline_prefix(token.from, tokens)?;
                self.depth -= 1;
                let Some((close, rest)) = tokens.split_first() else {
                    return Err(self.error(token.from, "unclosed left paren"));
                };
                operand.source.end = close.to;
                *tokens = rest;
                Term::Pipeline(Box::new(inner))
            }
            TokenKind::Punct(_) => return Err(self.unexpected(&token)),
        };
        let mut is_first = true;
        while let Some(Token {
            kind: TokenKind::Field(name),
            from,
            to,
        }) = tokens.first()
            && *from == operand.source.end
        {
            operand.fields.push(name.clone());
            operand.source.end = *to;
            if std::mem::take(&mut is_first) {
                operand.at = *from;
            }
            *tokens = &tokens[1..];
        }
        Ok(operand)
    }
}
