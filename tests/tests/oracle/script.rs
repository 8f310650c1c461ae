//! Parses the scripts in `scripts/`. Each line is one step, `LABEL: KIND ...`. Empty lines and lines that
//! begin with `#` are ignored.
//!
//! - `cli ARGUMENTS` runs `docker ARGUMENTS`, with shell quoting. The exit code, output and errors are
//!   compared.
//! - `api METHOD PATH [BODY]` sends a request. It uses API version 1.41 unless the path begins with `/v`.
//! - `wait TEXT == ARGUMENTS` waits until `docker ARGUMENTS` prints TEXT. Output lines are joined with
//!   spaces.
//! - `let NAME = ARGUMENTS` stores the output of `docker ARGUMENTS` in `${NAME}`. Each of the two clusters
//!   has its own value.
//! - `in NAME COMMAND` runs a shell command in a container. NAME is a container's name, or `SERVICE.SLOT`.
//!   See `container_probes.rs`.
//! - `netns NAME COMMAND` runs a shell command with the node's programs in the container's network namespace.
//! - `inspect NAME FORMAT` inspects the container on its node.
//!
//! ARGUMENTS that begin with `@2` go to the second node.
//!
//! Both sides take an unknown name for the prefix of an id. So a step that looks up a missing object must use
//! a name that no random id begins with: a long name, or a name with a hyphen.

use anyhow::{Context, Result, bail, ensure};

#[derive(Clone, Debug)]
pub struct Step {
    /// `script/label`, by which the list of differences names it.
    pub id: String,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub enum Action {
    Cli(String),
    Probe {
        kind: ProbeKind,
        container: String,
        argument: String,
    },
    Api {
        method: String,
        path: String,
        body: Option<String>,
    },
    Wait {
        text: String,
        arguments: String,
    },
    Let {
        name: String,
        arguments: String,
    },
}

#[derive(Clone, Copy, Debug)]
pub enum ProbeKind {
    Exec,
    Netns,
    Inspect,
}

impl Action {
    /// It may be done again without changing anything.
    pub fn only_reads(&self) -> bool {
        match self {
            Self::Cli(arguments) => {
                let verb = arguments.split(' ').nth(1).unwrap_or_default();
                ["ls", "ps", "inspect", "services", "logs"].contains(&verb)
            }
            Self::Probe { .. } => true,
            Self::Api { method, .. } => method == "GET",
            Self::Wait { .. } | Self::Let { .. } => false,
        }
    }
}

/// Reads a script; labels must be unique in it.
pub fn parse(name: &str, text: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let step = step(name, line).with_context(|| format!("{name}, line {}: {line}", number + 1))?;
        ensure!(
            steps.iter().all(|earlier| earlier.id != step.id),
            "{} stands in it twice",
            step.id
        );
        steps.push(step);
    }
    Ok(steps)
}

fn step(script: &str, line: &str) -> Result<Step> {
    let (label, rest) = line.split_once(": ").context("no label")?;
    let (kind, rest) = rest.split_once(' ').context("no action")?;
    let rest = rest.trim();
    let action = match kind {
        "cli" => Action::Cli(rest.to_string()),
        "in" => probe(ProbeKind::Exec, rest)?,
        "netns" => probe(ProbeKind::Netns, rest)?,
        "inspect" => probe(ProbeKind::Inspect, rest)?,
        "api" => {
            let mut words = rest.splitn(3, ' ');
            Action::Api {
                method: words.next().context("no method")?.to_string(),
                path: words.next().context("no path")?.to_string(),
                body: words.next().map(ToString::to_string),
            }
        }
        "wait" => {
            let (text, arguments) = rest.split_once("==").context("no ==")?;
            Action::Wait {
                text: text.trim().to_string(),
                arguments: arguments.trim().to_string(),
            }
        }
        "let" => {
            let (name, arguments) = rest.split_once('=').context("no =")?;
            Action::Let {
                name: name.trim().to_string(),
                arguments: arguments.trim().to_string(),
            }
        }
        other => bail!("what is {other:?}?"),
    };
    Ok(Step {
        id: format!("{script}/{label}"),
        action,
    })
}

fn probe(kind: ProbeKind, text: &str) -> Result<Action> {
    let (container, argument) = text.split_once(' ').context("nothing after the container")?;
    Ok(Action::Probe {
        kind,
        container: container.to_string(),
        argument: argument.to_string(),
    })
}

/// Splits a command line at spaces, except inside single or double quotes.
pub fn words(line: &str) -> Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for character in line.chars() {
        match (quote, character) {
            (Some(end), c) if c == end => quote = None,
            (Some(_), c) => word.get_or_insert_default().push(c),
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (None, ' ') => words.extend(word.take()),
            (None, c) => word.get_or_insert_default().push(c),
        }
    }
    ensure!(quote.is_none(), "a quote is open: {line}");
    words.extend(word);
    Ok(words)
}
