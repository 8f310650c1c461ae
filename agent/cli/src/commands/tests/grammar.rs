//! Checks every visible command against the grammar in `docs/reference/commands.md`.

use clap::Command;

use super::all_commands;

/// The words that the grammar replaces with `ls`, `rm`, `on`, `off` and `status`.
const SYNONYMS: [&str; 14] = [
    "list", "history", "show", "get", "info", "remove", "delete", "del", "enable", "disable", "start",
    "stop", "take", "unset",
];
/// The commands that show something, apart from `ls` and `status`.
const REPORTS: [&str; 12] = [
    "ps", "stats", "explain", "inspect", "flows", "drops", "capacity", "tunnel", "doctor", "config",
    "version", "licences",
];
/// Nouns that end in `s`, but are not the plural of an object.
const MASS_NOUNS: [&str; 4] = ["dns", "egress", "ingress", "metrics"];

/// Calls `check` with the path and the definition of each visible command.
fn for_each_command(check: impl Fn(&str, &Command)) {
    for (path, command) in all_commands() {
        check(&path, &command);
    }
}

#[test]
fn a_noun_is_singular_and_needs_a_verb() {
    for_each_command(|path, command| {
        let name = command.get_name();
        let is_plural = name.ends_with('s');
        if command.has_subcommands() {
            assert!(command.is_subcommand_required_set(), "{path} acts without a verb");
            assert_eq!(command.get_arguments().count(), 0, "{path} has arguments");
            assert!(!is_plural || MASS_NOUNS.contains(&name), "{path} is a plural");
        } else if is_plural {
            assert!(
                ["ls", "status"].contains(&name) || REPORTS.contains(&name),
                "{path}: use 'NOUN ls'"
            );
        }
    });
}

#[test]
fn each_action_has_one_word() {
    for_each_command(|path, command| {
        let name = command.get_name();
        assert!(!SYNONYMS.contains(&name), "{path}");
        let expected: &[&str] = match name {
            "ls" => &["list"],
            "rm" => &["remove"],
            _ => &[],
        };
        assert_eq!(Vec::from_iter(command.get_all_aliases()), expected, "{path}");
    });
}

#[test]
fn a_switch_has_on_off_and_status() {
    for_each_command(|path, command| {
        let has = |name: &str| command.find_subcommand(name).is_some();
        if has("on") || has("off") {
            assert!(has("on") && has("off") && has("status"), "{path}");
        }
        for argument in command.get_positionals() {
            let values = argument.get_possible_values();
            assert!(
                !values.iter().any(|value| value.get_name() == "off"),
                "{path} switches by an argument"
            );
        }
    });
}

#[test]
fn whatever_shows_data_has_format_json() {
    for_each_command(|path, command| {
        let name = command.get_name();
        let shows_data = ["ls", "status"].contains(&name) || REPORTS.contains(&name);
        if shows_data && !command.has_subcommands() {
            let format = command
                .get_arguments()
                .find(|option| option.get_long() == Some("format"));
            let values = format.map(clap::Arg::get_possible_values).unwrap_or_default();
            assert!(values.iter().any(|value| value.get_name() == "json"), "{path}");
        }
    });
}

#[test]
fn common_options_have_one_spelling() {
    for_each_command(|path, command| {
        for option in command.get_arguments() {
            match option.get_long() {
                Some("yes") => assert_eq!(option.get_short(), Some('y'), "{path}"),
                Some("detach") => assert_eq!(option.get_short(), Some('d'), "{path}"),
                Some(long) => assert!(!["output", "json", "no-wait"].contains(&long), "{path} --{long}"),
                None => {}
            }
        }
    });
}
