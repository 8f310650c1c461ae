//! Parses the structure of a template: `if`, `with`, `range`, variables and pipelines. Limits the nesting depth. Rejects unknown functions and variables ("not defined"), and the keywords `define` and `block` ("is not supported").

use std::ops::Range;

use super::functions;
use super::lex::{Piece, TemplateError, Token, Word, fail, pieces};

/// The maximum nesting depth. Handwritten templates stay far below it.
const MAX_DEPTH: usize = 100;

#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    Text(String),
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
    pub base: Base,
    pub fields: Vec<String>,
    /// The byte range of the operand in the template's text.
    pub source: Range<usize>,
    /// The position that Go reports in errors. In a chain of fields, this is the position of the second field.
    pub at: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Base {
    Dot,
    Variable(String),
    Function(String),
    Text(String),
    Number(i64),
    Bool(bool),
    Pipeline(Box<Pipeline>),
}

pub fn parse(text: &str, is_payload: bool) -> Result<Vec<Node>, TemplateError> {
    let mut parser = Parser {
        text,
        is_payload,
        pieces: pieces(text)?.into_iter(),
        variables: vec!["$".to_string()],
        depth: 0,
    };
    let (nodes, end) = parser.list()?;
    match end {
        None => Ok(nodes),
        Some((at, word, _)) => Err(fail(text, at, format!("unexpected {{{{{word}}}}}"))),
    }
}

/// The action that ended a list of nodes: its position, its keyword (`end` or `else`), and the tokens after the keyword.
type End = Option<(usize, String, Vec<Token>)>;

struct Parser<'a> {
    text: &'a str,
    is_payload: bool,
    pieces: std::vec::IntoIter<Piece>,
    variables: Vec<String>,
    depth: usize,
}

impl Parser<'_> {
    fn deeper(&mut self, at: usize) -> Result<(), TemplateError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(fail(self.text, at, "max expression depth exceeded"));
        }
        Ok(())
    }

    fn list(&mut self) -> Result<(Vec<Node>, End), TemplateError> {
        let mut nodes = Vec::new();
        while let Some(piece) = self.pieces.next() {
            let (at, mut words) = match piece {
                Piece::Text(text) => {
                    nodes.push(Node::Text(text));
                    continue;
                }
                Piece::Action(at, words) => (at, words),
            };
            let keyword = match words.first().map(|token| &token.word) {
                Some(Word::Name(name)) => name.clone(),
                _ => String::new(),
            };
            match keyword.as_str() {
                "end" | "else" => return Ok((nodes, Some((at, keyword, words.split_off(1))))),
                "if" | "with" | "range" => nodes.push(self.block(at, &keyword, &words[1..])?),
                "define" | "template" | "block" | "break" | "continue" => {
                    return Err(fail(self.text, at, format!("{{{{{keyword}}}}} is not supported")));
                }
                _ => nodes.push(Node::Print(self.pipeline(at, &words)?)),
            }
        }
        Ok((nodes, None))
    }

    fn block(&mut self, at: usize, keyword: &str, words: &[Token]) -> Result<Node, TemplateError> {
        self.deeper(at)?;
        let known = self.variables.len();
        let pipeline = self.pipeline(at, words)?;
        let (body, end) = self.list()?;
        let otherwise = self.otherwise(keyword, end)?;
        self.variables.truncate(known);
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

    /// Parses the `else` branch up to `{{end}}`. `{{else if}}` starts a nested block that shares the same `{{end}}`.
    fn otherwise(&mut self, keyword: &str, end: End) -> Result<Vec<Node>, TemplateError> {
        let Some((at, word, words)) = end else {
            return Err(fail(self.text, self.text.len(), "unexpected EOF"));
        };
        if word == "end" {
            return Ok(Vec::new());
        }
        match words.first().map(|token| &token.word) {
            None => match self.list()? {
                (nodes, Some((_, word, _))) if word == "end" => Ok(nodes),
                (_, Some((at, ..))) => Err(fail(self.text, at, "expected end; found {{else}}")),
                (_, None) => Err(fail(self.text, self.text.len(), "unexpected EOF")),
            },
            Some(Word::Name(next)) if next == keyword && keyword != "range" => {
                Ok(vec![self.block(at, keyword, &words[1..])?])
            }
            Some(_) => Err(fail(self.text, at, "unexpected words in else")),
        }
    }

    fn pipeline(&mut self, at: usize, words: &[Token]) -> Result<Pipeline, TemplateError> {
        let mut rest = words;
        let pipeline = self.pipeline_of(at, &mut rest)?;
        match rest.first() {
            None => Ok(pipeline),
            Some(token) => Err(self.unexpected(token)),
        }
    }

    fn unexpected(&self, token: &Token) -> TemplateError {
        let word = &self.text[token.from..token.to];
        fail(self.text, token.from, format!("unexpected {word:?} in command"))
    }

    /// Parses a pipeline up to a closing parenthesis or the end of the action.
    fn pipeline_of(&mut self, at: usize, words: &mut &[Token]) -> Result<Pipeline, TemplateError> {
        let (variables, declares) = self.assigned(words)?;
        let mut commands = vec![self.command(at, words)?];
        while let Some(Word::Sign("|")) = words.first().map(|token| &token.word) {
            *words = &words[1..];
            commands.push(self.command(at, words)?);
        }
        // Declare the variable only after parsing its value, because the value must not refer to the variable.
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
    fn assigned(&mut self, words: &mut &[Token]) -> Result<(Vec<String>, bool), TemplateError> {
        let word = |index: usize| words.get(index).map(|token| &token.word);
        let (names, sign) = match (word(0), word(1), word(2), word(3)) {
            (Some(Word::Variable(one)), Some(Word::Sign(sign @ (":=" | "="))), ..) => {
                (vec![one.clone()], *sign)
            }
            (
                Some(Word::Variable(key)),
                Some(Word::Sign(",")),
                Some(Word::Variable(value)),
                Some(Word::Sign(sign @ (":=" | "="))),
            ) => (vec![key.clone(), value.clone()], *sign),
            _ => return Ok((Vec::new(), false)),
        };
        if sign == "="
            && let Some(name) = names.iter().find(|name| !self.variables.contains(name))
        {
            return Err(fail(
                self.text,
                words[0].from,
                format!("undefined variable {name:?}"),
            ));
        }
        *words = &words[names.len() * 2..];
        Ok((names, sign == ":="))
    }

    fn command(&mut self, at: usize, words: &mut &[Token]) -> Result<Command, TemplateError> {
        let mut operands: Vec<Operand> = Vec::new();
        while let Some(token) = words.first() {
            if matches!(token.word, Word::Sign("|" | ")")) {
                break;
            }
            operands.push(self.operand(words)?);
        }
        let Some(first) = operands.first() else {
            return Err(fail(self.text, at, "missing value for command"));
        };
        let is_called = matches!(first.base, Base::Function(_));
        if operands.len() > 1 && !is_called {
            let word = &self.text[first.source.clone()];
            let text = format!("can't give argument to non-function {word}");
            return Err(fail(self.text, first.at, text));
        }
        Ok(Command { operands })
    }

    fn operand(&mut self, words: &mut &[Token]) -> Result<Operand, TemplateError> {
        let token = words[0].clone();
        *words = &words[1..];
        let mut operand = Operand {
            base: Base::Dot,
            fields: Vec::new(),
            source: token.from..token.to,
            at: token.from,
        };
        operand.base = match token.word.clone() {
            Word::Dot => Base::Dot,
            Word::Field(name) => {
                operand.fields.push(name);
                Base::Dot
            }
            Word::Variable(name) if self.variables.contains(&name) => Base::Variable(name),
            Word::Variable(name) => {
                return Err(fail(
                    self.text,
                    token.from,
                    format!("undefined variable {name:?}"),
                ));
            }
            Word::Text(text) => Base::Text(text),
            Word::Number(number) => Base::Number(number),
            Word::Name(name) if name == "true" || name == "false" => Base::Bool(name == "true"),
            Word::Name(name) if functions::is_known(&name, self.is_payload) => Base::Function(name),
            Word::Name(name) => {
                return Err(fail(
                    self.text,
                    token.from,
                    format!("function {name:?} not defined"),
                ));
            }
            Word::Sign("(") => {
                self.deeper(token.from)?;
                let inner = self.pipeline_of(token.from, words)?;
                self.depth -= 1;
                let Some((close, rest)) = words.split_first() else {
                    return Err(fail(self.text, token.from, "unclosed left paren"));
                };
                operand.source.end = close.to;
                *words = rest;
                Base::Pipeline(Box::new(inner))
            }
            Word::Sign(_) => return Err(self.unexpected(&token)),
        };
        let mut is_first = true;
        while let Some(Token {
            word: Word::Field(name),
            from,
            to,
        }) = words.first()
            && *from == operand.source.end
        {
            operand.fields.push(name.clone());
            operand.source.end = *to;
            if std::mem::take(&mut is_first) {
                operand.at = *from;
            }
            *words = &words[1..];
        }
        Ok(operand)
    }
}
