//! Groups the commands in `skep --help`, and gives each command its examples. Also suggests the `docker`
//! command if the user runs a `skep` command that only `docker` has.

use clap::Command;

/// Every visible top-level command, in the order of `--help`.
pub const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Inspect",
        &["status", "ps", "stats", "explain", "flows", "forward", "ui"],
    ),
    (
        "Traffic",
        &["gateway", "floating-ip", "ingress", "dns", "net", "test"],
    ),
    ("Services and data", &["stack", "secret", "cron", "volume"]),
    ("Monitoring", &["metrics", "alert", "silence"]),
    (
        "Swarm",
        &["swarm", "drain", "backup", "restore", "upgrade", "migrate"],
    ),
    (
        "This host",
        &[
            "doctor",
            "config",
            "docker-socket",
            "agent",
            "install",
            "version",
            "licences",
        ],
    ),
];

/// The examples for `--help`, one per line. Each command shows the first few examples that begin with its
/// name.
pub const EXAMPLES: &str = include_str!("examples.txt");
const MAX_EXAMPLES: usize = 3;

pub fn decorate(command: Command) -> Command {
    let style = *command.get_styles().get_header();
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_string();
    for (title, names) in GROUPS {
        template.push_str(&format!("\n{style}{title}:{style:#}\n"));
        for listed in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = listed.get_about().map(ToString::to_string).unwrap_or_default();
            template.push_str(&format!("  {:15}{about}\n", listed.get_name()));
        }
    }
    template.push_str(&format!(
        "\n{style}Options:{style:#}\n{{options}}\n\n\
         Use the docker CLI for the rest: docker swarm, node, stack, service, secret.\n\
         'skep COMMAND --help' shows a command's options and examples."
    ));
    command
        .help_template(template)
        .mut_subcommands(|command| add_examples(command, "skep"))
}

fn add_examples(command: Command, parent: &str) -> Command {
    if command.is_hide_set() {
        return command;
    }
    let path = format!("{parent} {}", command.get_name());
    let style = *command.get_styles().get_header();
    let text = format!("{style}Examples:{style:#}\n  {}", examples(&path).join("\n  "));
    command
        .after_help(text)
        .mut_subcommands(|command| add_examples(command, &path))
}

/// The examples of a command such as `skep volume move`.
pub fn examples(path: &str) -> Vec<&'static str> {
    let is_match = |line: &&str| {
        line.strip_prefix(path)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    EXAMPLES.lines().filter(is_match).take(MAX_EXAMPLES).collect()
}

/// Returns the `docker` command that the user probably meant to run, given these `skep` arguments.
pub fn docker_command(arguments: &[String]) -> Option<String> {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let words = match words.as_slice() {
        ["-H" | "--host" | "-c" | "--context", _, rest @ ..] => rest,
        all => all,
    };
    let (prefix, count) = match words {
        ["init" | "join" | "join-token" | "leave" | "unlock", ..] => ("docker swarm", 1),
        ["logs" | "scale" | "rollback" | "update" | "ls", ..] => ("docker service", 1),
        ["deploy", ..] => ("docker stack", 1),
        ["secret", "update" | "revoke" | "version", ..] => return None,
        ["service" | "node" | "network" | "secret" | "context", verb, ..] if !verb.starts_with('-') => {
            ("docker", 2)
        }
        [
            "service" | "node" | "network" | "secret" | "context" | "exec" | "cp" | "run" | "info"
            | "inspect" | "events" | "login",
            ..,
        ] => ("docker", 1),
        [
            "swarm",
            "init" | "join" | "join-token" | "leave" | "update" | "ca" | "unlock" | "unlock-key",
            ..,
        ]
        | ["stack", "ls" | "list" | "ps" | "rm" | "services" | "config", ..]
        | ["config", "create" | "inspect" | "ls" | "list" | "rm", ..]
        | ["volume", "create", ..] => ("docker", 2),
        _ => return None,
    };
    Some(format!("{prefix} {}", words[..count].join(" ")))
}
