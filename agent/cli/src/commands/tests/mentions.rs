//! Checks the `skep` commands that texts mention: in advice, comments, the manual's prose, the dashboard, the
//! package and the examples. A mention may have placeholders and may lack arguments, so only its subcommands
//! and options are checked. A noun needs its verb, except in comments and headings, which describe a group of
//! commands.

use std::fs;

use clap::Command;

use super::{files, root};
use crate::commands::command;

const DIRECTORIES: [&str; 11] = [
    "agent",
    "common",
    "control",
    "dns",
    "docs",
    "ebpf",
    "examples",
    "ingress",
    "packaging",
    "tests",
    "xtask",
];
const EXTENSIONS: [&str; 9] = ["rs", "md", "js", "mjs", "yml", "json", "toml", "conf", "service"];
/// The characters that end a command in a text.
const TERMINATORS: &str = "`'\"\n;|&()#\\";

/// The noun that is also the name of its feature.
const MIGRATE: &str = "migrate";

struct Mention<'a> {
    /// The text after `skep`.
    text: &'a str,
    /// Whether the command is in quotes or backticks. Otherwise prose may follow it.
    is_quoted: bool,
    needs_verb: bool,
}

fn check(skep: &Command, mention: &Mention) -> Result<(), String> {
    let (text, is_quoted) = (mention.text, mention.is_quoted);
    let mut command = skep;
    let mut is_value = false;
    for token in text.split_whitespace() {
        let word = token.trim_end_matches(['.', ',', ':']);
        if std::mem::take(&mut is_value) {
            continue;
        } else if let Some(name) = word
            .strip_prefix('-')
            .filter(|name| name.contains(char::is_alphabetic))
        {
            let name = name.split(['=', '{']).next().unwrap_or_default();
            let option = command
                .get_arguments()
                .find(|option| match name.strip_prefix('-') {
                    Some(long) => option.get_long() == Some(long),
                    None => option.get_short() == name.chars().next(),
                });
            let option = option.ok_or(format!("no option {word}"))?;
            is_value = option.get_action().takes_values() && !word.contains('=');
        } else if let Some(child) = command.find_subcommand(word) {
            command = child;
        } else if command.has_subcommands() {
            let is_top = command.get_name() == skep.get_name();
            let is_placeholder = word.starts_with(|c: char| c.is_ascii_uppercase() || "{[$…-".contains(c));
            return match is_placeholder || word.is_empty() || (is_top && !is_quoted) {
                true => Ok(()),
                false => Err(format!("no subcommand {word}")),
            };
        } else if !is_quoted && command.get_positionals().next().is_none() {
            break;
        }
        if word != token {
            break;
        }
    }
    let is_noun = command.has_subcommands() && ![skep.get_name(), MIGRATE].contains(&command.get_name());
    match is_noun && mention.needs_verb {
        true => Err("no verb".to_string()),
        false => Ok(()),
    }
}

fn mentions(text: &str) -> impl Iterator<Item = Mention<'_>> {
    text.match_indices("skep ").filter_map(move |(at, name)| {
        let before = text[..at].chars().next_back().unwrap_or(' ');
        let rest = text[at + name.len()..]
            .split(|c| TERMINATORS.contains(c))
            .next()?;
        let is_quoted = "`'".contains(before);
        // In prose, an option after `skep` belongs to another program, as in `journalctl -u skep -f`.
        let is_command = is_quoted || (" \t\n\"(".contains(before) && !rest.starts_with('-'));
        let line = text[..at].rsplit('\n').next().unwrap_or_default().trim_start();
        let is_description = line.starts_with("//") || line.starts_with('#');
        // A string that ends with a space is only the start of a command.
        let is_prefix = rest.ends_with(' ') && text[at + name.len() + rest.len()..].starts_with('"');
        is_command.then_some(Mention {
            text: rest,
            is_quoted,
            needs_verb: !is_description && !is_prefix,
        })
    })
}

fn errors(skep: &Command, text: &str) -> Vec<String> {
    let error = |mention: Mention| Some(format!("skep {}: {}", mention.text, check(skep, &mention).err()?));
    mentions(text).filter_map(error).collect()
}

fn built_command() -> Command {
    let mut skep = command();
    skep.build();
    skep
}

#[test]
fn mentioned_commands_exist() {
    let skep = built_command();
    let mut paths = Vec::from_iter(
        DIRECTORIES
            .iter()
            .flat_map(|dir| files(&root().join(dir), &EXTENSIONS)),
    );
    paths.extend(
        ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md"].map(|name| root().join(name)),
    );
    paths.extend(["preinst", "postinst", "prerm"].map(|name| root().join("packaging/scripts").join(name)));
    paths.retain(|path| !path.ends_with("tests/mentions.rs"));
    let mut count = 0;
    let mut found = Vec::new();
    for path in paths {
        let text = fs::read_to_string(&path).unwrap();
        count += mentions(&text).count();
        found.extend(
            errors(&skep, &text)
                .iter()
                .map(|error| format!("{}: {error}", path.display())),
        );
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(count > 1000, "only {count} mentions were found");
}

#[test]
fn finds_unknown_subcommands_and_options() {
    let skep = built_command();
    for wrong in [
        "see 'skep volumes'",
        "run: skep volume list-all",
        "`skep status --json`",
        "skep ingress deny 192.0.2.1",
        "run 'skep swarm token'",
        "to turn it on: skep ingress ipv6",
    ] {
        assert_eq!(errors(&skep, wrong).len(), 1, "{wrong}");
    }
    let right = "# `skep volume`\nskep adds commands. Run skep volume move {name} --to {node}, or 'skep -H HOST status -a'";
    assert_eq!(errors(&skep, right), Vec::<String>::new());
}
