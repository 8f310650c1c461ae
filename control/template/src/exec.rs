//! Expands a parsed template. Limits the number of steps and the size of the output ("the template does not
//! come to an end"). Reports missing fields and labels, with errors such as "map has no entry for key".

use super::functions::{SecretFunctions, call};
use super::lex::TemplateError;
use super::parse::{Command, Node, Operand, Pipeline, Term};
use super::value::{MAX_OUTPUT, Value};

/// The maximum number of syntax tree nodes and operands that one expansion visits. The limit is needed
/// because managers expand user-supplied templates.
const MAX_STEPS: usize = 50_000;
/// The maximum total size of all values in one expansion, in bytes. This bounds memory use and copying time.
const MAX_COPIED: usize = 8 * MAX_OUTPUT;

/// `text` is `template` after [`mask_invalid_bytes`](super::lex::mask_invalid_bytes).
pub fn run(
    template: &[u8],
    text: &str,
    nodes: &[Node],
    root: Value,
    functions: Option<&dyn SecretFunctions>,
) -> Result<Vec<u8>, TemplateError> {
    let mut executor = Executor {
        template,
        text,
        functions,
        variables: vec![("$".to_string(), root.clone())],
        out: Vec::new(),
        steps: 0,
        copied: 0,
    };
    executor.list(nodes, &root)?;
    Ok(executor.out)
}

struct Executor<'a> {
    template: &'a [u8],
    text: &'a str,
    functions: Option<&'a dyn SecretFunctions>,
    variables: Vec<(String, Value)>,
    out: Vec<u8>,
    steps: usize,
    copied: usize,
}

impl Executor<'_> {
    /// Builds an error with its position. Lines count from 1 and columns from 0, as in Go's `ErrorContext`.
    fn fail(&self, at: usize, source: &std::ops::Range<usize>, reason: impl Into<String>) -> TemplateError {
        let before = &self.text[..at];
        let line = before.matches('\n').count() + 1;
        let column = at - before.rfind('\n').map_or(0, |end| end + 1);
        let snippet = &self.text[source.clone()];
        TemplateError {
            position: format!("{line}:{column}: executing \"expansion\" at <{snippet}>: "),
            reason: reason.into(),
        }
    }

    fn step(&mut self) -> Result<(), TemplateError> {
        self.steps += 1;
        if self.steps > MAX_STEPS || self.out.len() > MAX_OUTPUT {
            return Err(self.fail(0, &(0..0), "the template does not come to an end"));
        }
        Ok(())
    }

    fn list(&mut self, nodes: &[Node], dot: &Value) -> Result<(), TemplateError> {
        let outer_len = self.variables.len();
        for node in nodes {
            self.step()?;
            self.node(node, dot)?;
        }
        self.variables.truncate(outer_len);
        Ok(())
    }

    fn node(&mut self, node: &Node, dot: &Value) -> Result<(), TemplateError> {
        match node {
            Node::Text(range) => self.out.extend_from_slice(&self.template[range.clone()]),
            Node::Print(pipeline) => {
                let value = self.pipeline(pipeline, dot)?;
                if pipeline.variables.is_empty() {
                    self.out.extend(value.print());
                }
            }
            Node::If {
                is_with,
                pipeline,
                then,
                otherwise,
            } => {
                let outer_len = self.variables.len();
                let value = self.pipeline(pipeline, dot)?;
                if !value.is_true() {
                    self.list(otherwise, dot)?;
                } else if *is_with {
                    self.list(then, &value)?;
                } else {
                    self.list(then, dot)?;
                }
                self.variables.truncate(outer_len);
            }
            Node::Range {
                pipeline,
                body,
                otherwise,
            } => self.range(pipeline, body, otherwise, dot)?,
        }
        Ok(())
    }

    /// Executes a `range` block. It works only over maps, because labels are the only collection that
    /// templates can see.
    fn range(
        &mut self,
        pipeline: &Pipeline,
        body: &[Node],
        otherwise: &[Node],
        dot: &Value,
    ) -> Result<(), TemplateError> {
        let outer_len = self.variables.len();
        let collection = self.commands(&pipeline.commands, dot)?;
        let Value::Map(map) = collection else {
            let source = source_range(&pipeline.commands);
            let text = format!(
                "range can't iterate over {}",
                String::from_utf8_lossy(&collection.print())
            );
            return Err(self.fail(source.start, &source, text));
        };
        if map.is_empty() {
            return self.list(otherwise, dot);
        }
        for (key, value) in map {
            let value = Value::Text(value.into());
            match pipeline.variables.as_slice() {
                [variable] => self.set(variable, pipeline.declares, value.clone()),
                [first, second] => {
                    self.set(first, pipeline.declares, Value::Text(key.into()));
                    self.set(second, pipeline.declares, value.clone());
                }
                _ => {}
            }
            self.list(body, &value)?;
            self.variables.truncate(outer_len);
        }
        Ok(())
    }

    fn set(&mut self, name: &str, declares: bool, value: Value) {
        let existing = self
            .variables
            .iter_mut()
            .rev()
            .find(|(existing, _)| existing == name);
        match existing {
            Some((_, old)) if !declares => *old = value,
            _ => self.variables.push((name.to_string(), value)),
        }
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, TemplateError> {
        let value = self.commands(&pipeline.commands, dot)?;
        for name in &pipeline.variables {
            self.set(name, pipeline.declares, value.clone());
        }
        Ok(value)
    }

    /// Evaluates a pipeline. Each command's value becomes the last argument of the next command.
    fn commands(&mut self, commands: &[Command], dot: &Value) -> Result<Value, TemplateError> {
        let mut last = None;
        for command in commands {
            last = Some(self.command(command, dot, last)?);
        }
        // The parser never produces an empty pipeline.
        Ok(last.unwrap_or_else(|| Value::text("")))
    }

    fn command(
        &mut self,
        command: &Command,
        dot: &Value,
        mut piped: Option<Value>,
    ) -> Result<Value, TemplateError> {
        let first = &command.operands[0];
        let Term::Function(name) = &first.base else {
            if piped.is_some() {
                let snippet = &self.text[first.source.clone()];
                let text = format!("can't give argument to non-function {snippet}");
                return Err(self.fail(first.at, &first.source, text));
            }
            return self.operand(first, dot);
        };
        let source = source_range(std::slice::from_ref(command));
        let mut arguments = Vec::new();
        let mut size = piped.as_ref().map_or(0, Value::size);
        for operand in &command.operands[1..] {
            let value = self.operand(operand, dot)?;
            size += value.size();
            if size > MAX_OUTPUT {
                return Err(self.fail(source.start, &source, "the arguments are too large"));
            }
            // `and` and `or` evaluate no more arguments than they need.
            let short_circuits = match name.as_str() {
                "and" => !value.is_true(),
                "or" => value.is_true(),
                _ => false,
            };
            arguments.push(value);
            if short_circuits {
                piped = None;
                break;
            }
        }
        arguments.extend(piped);
        let value = call(name, arguments, self.functions);
        let value = value.map_err(|error| self.fail(source.start, &source, error.0))?;
        self.fields(first, &value)
    }

    fn operand(&mut self, operand: &Operand, dot: &Value) -> Result<Value, TemplateError> {
        let value = match &operand.base {
            Term::Dot => return self.fields(operand, dot),
            Term::Variable(name) => {
                let variable = self.variables.iter().rev().find(|(variable, _)| variable == name);
                let variable = variable.ok_or_else(|| {
                    self.fail(operand.at, &operand.source, format!("undefined variable: {name}"))
                });
                // Clone only the selected field, not the whole variable, which may be much larger.
                let value = self.resolve_fields(operand, &variable?.1)?;
                return self.count(operand, value);
            }
            Term::Function(name) => {
                let value = call(name, Vec::new(), self.functions);
                value.map_err(|error| self.fail(operand.at, &operand.source, error.0))?
            }
            Term::Text(_) if str::from_utf8(&self.template[operand.source.clone()]).is_err() => {
                return Err(self.fail(operand.at, &operand.source, "the quoted string is not UTF-8"));
            }
            Term::Text(text) => Value::Text(text.clone()),
            Term::Number(number) => Value::Number(*number),
            Term::Bool(on) => Value::Bool(*on),
            Term::Pipeline(inner) => self.pipeline(inner, dot)?,
        };
        self.fields(operand, &value)
    }

    /// Resolves the operand's fields, and counts the result against the limits.
    fn fields(&mut self, operand: &Operand, value: &Value) -> Result<Value, TemplateError> {
        let value = self.resolve_fields(operand, value)?;
        self.count(operand, value)
    }

    /// Counts a value against the limits. Every operand and every function result passes through here.
    fn count(&mut self, operand: &Operand, value: Value) -> Result<Value, TemplateError> {
        self.step()?;
        self.copied += value.size();
        if self.copied > MAX_COPIED || value.size() > MAX_OUTPUT {
            return Err(self.fail(operand.at, &operand.source, "the values are too large"));
        }
        Ok(value)
    }

    fn resolve_fields(&self, operand: &Operand, value: &Value) -> Result<Value, TemplateError> {
        let fail = |reason: String| self.fail(operand.at, &operand.source, reason);
        let no_field = |name: &str, receiver: &Value| {
            fail(format!(
                "can't evaluate field {name} in type {}",
                receiver.type_name()
            ))
        };
        let mut value = value;
        let mut names = operand.fields.iter();
        while let Some(name) = names.next() {
            value = match value {
                Value::Struct(_, fields) => match fields.iter().find(|(field, _)| field == name) {
                    Some((_, found)) => found,
                    None => return Err(no_field(name, value)),
                },
                Value::Map(map) => {
                    let found = map.get(name);
                    let found = found.ok_or_else(|| fail(format!("map has no entry for key {name:?}")))?;
                    let found = Value::text(found);
                    return match names.next() {
                        Some(name) => Err(no_field(name, &found)),
                        None => Ok(found),
                    };
                }
                _ => return Err(no_field(name, value)),
            };
        }
        Ok(value.clone())
    }
}

/// The byte range that the commands cover in the template's text.
fn source_range(commands: &[Command]) -> std::ops::Range<usize> {
    let operands = || commands.iter().flat_map(|command| &command.operands);
    let start = operands().next().map_or(0, |operand| operand.source.start);
    start..operands().last().map_or(start, |operand| operand.source.end)
}
