//! Expands templates in services, secrets and configs, and defines the values that templates can use, such as
//! `{{.Node.Hostname}}`. `spec.rs` lists the options that allow templates. Functions are in
//! `functions.rs`, limits in `exec.rs`.
//!
//! The syntax is a subset of Go's text/template. It has what Swarm's users need: fields, variables,
//! pipelines, `if`, `with`, `range` and Swarm's functions. `define`, `template` and `block` are refused.
//!
//! `lex` splits a text into tokens, `parse` builds a tree, and `exec` evaluates the tree. Error texts are the
//! same as in Go, because users search for them.

mod exec;
mod functions;
mod lex;
mod parse;
mod printf;
pub mod spec;
#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeMap;

pub use functions::SecretFunctions;
pub use lex::TemplateError;
pub use value::CallError;
use value::Value;

/// The values that a template can use (swarmkit template/context.go `Context`).
#[derive(Clone, Debug, Default)]
pub struct TemplateValues<'a> {
    pub service_id: &'a str,
    pub service_name: &'a str,
    pub service_labels: Option<&'a BTreeMap<String, String>>,
    pub node_id: &'a str,
    pub node_hostname: &'a str,
    pub node_os: &'a str,
    pub node_architecture: &'a str,
    pub task_id: &'a str,
    pub task_name: &'a str,
    pub task_slot: String,
}

/// Expands `text` as a template in a service's spec.
///
/// # Errors
/// [`TemplateError`] if the syntax is invalid, if the template uses a value that is not available, or if the
/// result is not UTF-8.
pub fn expand(text: &str, values: &TemplateValues) -> Result<String, TemplateError> {
    let expanded = expand_bytes(text.as_bytes(), values, None)?;
    String::from_utf8(expanded).map_err(|_| lex::syntax_error(text, 0, "the result is not UTF-8"))
}

/// Expands a template that may contain or produce any bytes. `functions` is given for secrets and configs.
///
/// # Errors
/// [`TemplateError`] if the syntax is invalid, or if the template uses a value that is not available.
pub fn expand_bytes(
    template: &[u8],
    values: &TemplateValues,
    functions: Option<&dyn SecretFunctions>,
) -> Result<Vec<u8>, TemplateError> {
    if !template.windows(2).any(|pair| pair == b"{{") {
        return Ok(template.to_vec());
    }
    let text = lex::mask_invalid_bytes(template);
    let tree = parse::parse(&text, functions.is_some())?;
    exec::run(
        template,
        &text,
        &tree,
        root(values, functions.is_some()),
        functions,
    )
}

fn root(values: &TemplateValues, is_secret_or_config: bool) -> Value {
    let text = Value::text;
    let service = vec![
        ("ID", text(values.service_id)),
        ("Name", text(values.service_name)),
        (
            "Labels",
            Value::Map(values.service_labels.cloned().unwrap_or_default()),
        ),
    ];
    let platform = vec![
        ("Architecture", text(values.node_architecture)),
        ("OS", text(values.node_os)),
    ];
    let node = vec![
        ("ID", text(values.node_id)),
        ("Hostname", text(values.node_hostname)),
        ("Platform", Value::Struct("template.Platform", platform)),
    ];
    let task = vec![
        ("ID", text(values.task_id)),
        ("Name", text(values.task_name)),
        ("Slot", text(&values.task_slot)),
    ];
    let fields = vec![
        (
            "Service",
            Value::Struct(
                "struct { ID string; Name string; Labels map[string]string }",
                service,
            ),
        ),
        (
            "Node",
            Value::Struct(
                "struct { ID string; Hostname string; Platform template.Platform }",
                node,
            ),
        ),
        (
            "Task",
            Value::Struct("struct { ID string; Name string; Slot string }", task),
        ),
    ];
    let name = if is_secret_or_config {
        "*template.PayloadContext"
    } else {
        "*template.Context"
    };
    Value::Struct(name, fields)
}
