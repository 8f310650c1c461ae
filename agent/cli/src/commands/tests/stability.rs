//! Checks that the help and the manual agree with the list of experimental features.

use std::collections::BTreeSet;
use std::fs;

use clap::Command;
use skep_orchestrator::labels::LABELS;

use super::{all_commands, root};
use crate::commands::experimental::{FEATURES, Feature, MARK};

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

#[test]
fn the_compatibility_page_lists_the_experimental_features() {
    let code = |names: &[&str]| Vec::from_iter(names.iter().map(|name| format!("`{name}`"))).join(", ");
    let row = |feature: &Feature| {
        format!(
            "| [{}](../{}) | {} | {} |\n",
            feature.name,
            feature.pages[0],
            code(feature.commands),
            code(feature.labels)
        )
    };
    let rows: String = FEATURES.iter().map(row).collect();
    assert!(
        read("docs/reference/compatibility.md").contains(&format!("---|\n{rows}\n")),
        "compatibility.md must have these rows:\n{rows}"
    );
}

/// A page or section says that its feature is experimental by a link to the list.
#[test]
fn exactly_the_sections_of_experimental_features_link_to_the_list() {
    let listed = FEATURES.iter().flat_map(|feature| feature.pages);
    let listed = BTreeSet::from_iter(listed.map(ToString::to_string));
    let mut linking = BTreeSet::new();
    let docs = root().join("docs");
    for path in super::files(&docs, &["md"]) {
        let page = path.strip_prefix(&docs).unwrap().display().to_string();
        let mut section = page.clone();
        for line in fs::read_to_string(&path).unwrap().lines() {
            if let Some(heading) = line.strip_prefix("## ") {
                section = format!("{page}#{}", heading.to_lowercase().replace(' ', "-"));
            } else if line.contains("[experimental](") {
                linking.insert(section.clone());
            }
        }
    }
    assert_eq!(linking, listed);
}

#[test]
fn exactly_the_experimental_labels_are_marked() {
    let mut marked = BTreeSet::new();
    for label in LABELS {
        if label.description.ends_with(MARK) {
            marked.insert(label.name.to_string());
        }
        let is_marked = |value: &&&str| label.description.contains(&format!("`{value}` is experimental"));
        let values = label.keywords.iter().filter(is_marked);
        marked.extend(values.map(|value| format!("{}={value}", label.name)));
    }
    let listed = FEATURES.iter().flat_map(|feature| feature.labels);
    assert_eq!(marked, BTreeSet::from_iter(listed.map(ToString::to_string)));
}

#[test]
fn the_help_marks_each_experimental_command_and_option() {
    let commands = all_commands();
    let help = |name: &str| {
        let (path, long) = name.split_once(" --").unwrap_or((name, ""));
        let command: &Command = commands.get(path)?;
        match long {
            "" => command.get_about(),
            _ => command
                .get_arguments()
                .find(|option| option.get_long() == Some(long))?
                .get_help(),
        }
    };
    let is_marked = |name: &str| {
        help(name)
            .unwrap_or_else(|| panic!("no {name}"))
            .to_string()
            .ends_with(MARK)
    };
    for name in FEATURES.iter().flat_map(|feature| feature.commands) {
        assert!(is_marked(&format!("skep {name}")), "{name}");
    }
    assert!(is_marked("skep volume replication on"));
    assert!(!is_marked("skep flows") && !is_marked("skep flows --follow"));
}
