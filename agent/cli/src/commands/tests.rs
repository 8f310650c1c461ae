//! Checks the command line against the manual: generates `docs/reference/commands.md`, and parses every
//! example. `UPDATE_GOLDEN=1` rewrites the page.

mod drop_reference;
mod finding_reference;
mod grammar;
mod json_reference;
mod mentions;
mod stability;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{Arg, Command};

use super::command;
use super::help::{EXAMPLES, GROUPS, docker_command, examples};

const INTRODUCTION: &str = "# Commands

<!-- Generated from the help texts. To update: UPDATE_GOLDEN=1 cargo test -p skep reference -->

The `docker` CLI manages the swarm, its nodes, stacks and services. `skep` adds what Docker has no command for. \
`skep COMMAND --help` prints the same texts as this page. Durations are written as `90s`, `5min`, `8h` or `7d`. \
Whatever is marked as experimental [may change in any release](compatibility.md#experimental-features).

All commands follow these rules:

1. A command is `skep [NOUN...] VERB [NAME]`. Nouns are singular, and a noun alone prints its help.
2. `ls` (or `list`) lists objects, and `rm` (or `remove`) removes them. `add` and `set` store what you supply, and `create` makes something new.
3. A feature has `on`, `off` and `status`. `on` takes the settings, and changes them if you run it again.
4. `ls`, `status` and reports such as `ps` and `flows` change nothing, and accept `--format json`.
5. `--yes` (`-y`) skips a confirmation, and `--detach` (`-d`) does not wait.

On a terminal, tables wrap at 120 columns. In a pipe, each row is one line. Scripts should read [the JSON](json.md): its times are in RFC 3339, and the `status` of a feature has the field `on`. There are no Go templates; use `jq`.

These options go before the command, and [select a remote host](../guides/ci-cd.md#run-skep-remotely):
";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// All visible commands by their path, such as `skep volume ls`.
fn all_commands() -> BTreeMap<String, Command> {
    let skep = command();
    let mut all = BTreeMap::new();
    let mut pending = Vec::from_iter(visible(&skep).map(|child| ("skep".to_string(), child)));
    while let Some((parent, command)) = pending.pop() {
        let path = format!("{parent} {}", command.get_name());
        pending.extend(visible(command).map(|child| (path.clone(), child)));
        all.insert(path, command.clone());
    }
    all
}

fn assert_golden(file: &str, expected: &str) {
    let path = root().join(file);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, expected).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == expected,
        "{file} is stale; UPDATE_GOLDEN=1 rewrites it"
    );
}

/// Escapes Markdown outside of code spans.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for c in text.chars() {
        is_code ^= c == '`';
        if c == '|' || (!is_code && "<*[$".contains(c)) {
            escaped.push('\\');
        }
        escaped.push(if c == '\n' { ' ' } else { c });
    }
    escaped
}

fn option_row(option: &Arg) -> String {
    let short = option
        .get_short()
        .map(|short| format!("-{short}, "))
        .unwrap_or_default();
    let mut text = option.get_help().map(ToString::to_string).unwrap_or_default();
    if option.get_action().takes_values() {
        let values = option.get_possible_values();
        let values: Vec<&str> = values.iter().map(|value| value.get_name()).collect();
        if !values.is_empty() {
            text.push_str(&format!(" [values: {}]", values.join(", ")));
        }
        if let Some(default) = option.get_default_values().first() {
            text.push_str(&format!(" [default: {}]", default.display()));
        }
    }
    format!(
        "| {} | {} |\n",
        escape(&format!("`{short}{option}`")),
        escape(text.trim())
    )
}

fn option_table(command: &Command) -> String {
    let is_listed =
        |option: &&Arg| !option.is_hide_set() && !["help", "version"].contains(&option.get_id().as_str());
    let rows: String = command
        .get_arguments()
        .filter(is_listed)
        .map(option_row)
        .collect();
    if rows.is_empty() {
        rows
    } else {
        format!("\n| argument | meaning |\n|---|---|\n{rows}")
    }
}

fn describe(command: &Command, parent: &str, page: &mut String) {
    let path = format!("{parent} {}", command.get_name());
    let level = if parent == "skep" { "###" } else { "####" };
    let about = command.get_about().unwrap().to_string();
    page.push_str(&format!("\n{level} {path}\n\n{}.\n", escape(&about)));
    let examples = examples(&path);
    assert!(!examples.is_empty(), "{path} has no line in examples.txt");
    if !command.is_subcommand_required_set() {
        page.push_str(&format!(
            "\n```sh\n{}\n```\n{}",
            examples.join("\n"),
            option_table(command)
        ));
    }
    for child in visible(command) {
        describe(child, &path, page);
    }
}

#[test]
fn the_reference_is_up_to_date() {
    let mut skep = command();
    skep.build();
    let mut page = format!("{INTRODUCTION}{}", option_table(&skep));
    for (title, names) in GROUPS {
        page.push_str(&format!("\n## {title}\n"));
        for name in names {
            describe(skep.find_subcommand(name).unwrap(), "skep", &mut page);
        }
    }
    assert_golden("docs/reference/commands.md", &page);
}

#[test]
fn every_command_is_in_one_group() {
    let skep = command();
    let mut defined: Vec<&str> = visible(&skep).map(Command::get_name).collect();
    let mut grouped = GROUPS.map(|(_, names)| names).concat();
    defined.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(defined, grouped);
}

/// Splits a shell line into its commands, and those into words. Drops comments and redirections.
fn split_commands(line: &str) -> Vec<Vec<String>> {
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    for c in line.chars().chain([';']) {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '\'' | '"') => quote = Some(c),
            (None, ' ' | '#' | '|' | '&' | ';' | '<' | '>' | '(' | ')') => {
                words.extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
                if c != ' ' {
                    commands.push(std::mem::take(&mut words));
                }
                if c == '#' {
                    break;
                }
            }
            _ => word.push(c),
        }
    }
    commands
}

/// The invocations of `skep` in a shell script, also behind a prompt, `sudo`, `ssh HOST` or a variable.
fn invocations(script: &str) -> Vec<Vec<String>> {
    let script = script.replace("\\\n", " ");
    let find = |words: Vec<String>| {
        let start = words.iter().position(|word| word == "skep")?;
        let is_prefix = |word: &String| word == "$" || word == "sudo" || word.contains('=');
        let is_command = words[..start].iter().all(is_prefix) || (start == 2 && words[0] == "ssh");
        is_command.then(|| words[start..].to_vec())
    };
    script.lines().flat_map(split_commands).filter_map(find).collect()
}

/// The files below `dir` that have one of these extensions, without build output.
fn files(dir: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("target") && !path.ends_with("node_modules") {
            found.extend(files(&path, extensions));
        } else if extensions
            .iter()
            .any(|extension| path.extension() == Some(extension.as_ref()))
        {
            found.push(path);
        }
    }
    found
}

#[test]
fn the_commands_in_the_manual_and_the_examples_parse() {
    let mut scripts = vec![(PathBuf::from("examples.txt"), EXAMPLES.to_string())];
    for path in files(&root().join("docs"), &["md"])
        .into_iter()
        .chain([root().join("README.md")])
    {
        let text = fs::read_to_string(&path).unwrap();
        scripts.extend(
            text.split("```")
                .skip(1)
                .step_by(2)
                .filter(|block| !block.starts_with("ini"))
                .map(|block| (path.clone(), block.to_string())),
        );
    }
    let mut skep = command();
    let mut count = 0;
    let mut errors = Vec::new();
    for (path, script) in scripts {
        for words in invocations(&script) {
            count += 1;
            if let Err(error) = skep.try_get_matches_from_mut(&words)
                && !matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion)
            {
                errors.push(format!("{}: {}\n{error}", path.display(), words.join(" ")));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(
        count > 2 * EXAMPLES.lines().count(),
        "only {count} commands were found"
    );
}

#[test]
fn suggests_docker_commands() {
    for (line, expected) in [
        ("init --advertise-addr eth0", Some("docker swarm init")),
        ("swarm join", Some("docker swarm join")),
        ("-H ssh://manager service ls", Some("docker service ls")),
        ("node", Some("docker node")),
        ("logs web", Some("docker service logs")),
        ("stack rm shop", Some("docker stack rm")),
        ("statsu", None),
    ] {
        let words: Vec<String> = line.split(' ').map(str::to_string).collect();
        assert_eq!(docker_command(&words).as_deref(), expected, "{line}");
    }
}
