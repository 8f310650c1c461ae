//! Removes hidden values from the errors of tasks, for alerts, events and the dashboard. The Engine's errors
//! repeat a task's program and its drivers' options, and a template's error repeats the template.
//! `docker service ps` and `skep explain` show the complete errors.

use std::cmp::Reverse;
use std::sync::Arc;

use skep_model::{ErrorReason, Task, TaskSpec, TaskState};

use crate::health_check_errors::without_output;
use crate::state::ClusterState;

const HIDDEN: &str = "(hidden)";
/// Shorter values are no secrets, and they occur in unrelated text.
const MIN_LEN: usize = 4;
/// Values of options that are also words of the Engine's errors.
const KEYWORDS: [&str; 4] = ["bind", "none", "true", "false"];
/// The beginnings of the errors of templates. The details follow the first colon.
const TEMPLATE_ERRORS: [&str; 3] = [
    "expanding env failed",
    "expanding mounts failed",
    "failed to expand templated",
];
/// The volume's device and options follow this text, and the system's error follows them.
const MOUNT_ERROR: &str = "failed to mount local volume: ";

/// The task's error without hidden values, and without the output of its health check.
pub fn public_error(task: &Task) -> String {
    let error = without_output(&task.status);
    let may_be_from_engine = task.status.state() > TaskState::Pending
        && matches!(
            task.status.reason(),
            ErrorReason::Other | ErrorReason::StartFailed
        );
    if error.is_empty() || !may_be_from_engine {
        return error.to_string();
    }
    if TEMPLATE_ERRORS.iter().any(|start| error.starts_with(start)) {
        return error.split(':').next().unwrap_or_default().to_string();
    }
    let values = hidden_values(&task.spec, error).into_iter();
    values.fold(without_mount_options(error), |text, value| mask(&text, value))
}

/// Returns the state with the public error in each task.
pub fn with_public_errors(state: &ClusterState) -> ClusterState {
    let mut public = state.clone();
    for task in state.tasks.values() {
        let error = public_error(task);
        if error != task.status.err {
            let mut task = Task::clone(task);
            task.status.err = error;
            public.tasks.insert(task.id.clone(), Arc::new(task));
        }
    }
    public
}

/// The task's spec lacks the options of a volume from `docker volume create`, so they are found by their place.
fn without_mount_options(error: &str) -> String {
    let Some((start, rest)) = error.split_once(MOUNT_ERROR) else {
        return error.to_string();
    };
    // In an error that was truncated, the last part may be an option.
    let is_prose = |cause: &&str| cause.chars().all(|c| c.is_ascii_alphabetic() || " /".contains(c));
    match rest.rsplit_once(": ").map(|(_, cause)| cause).filter(is_prose) {
        Some(cause) => format!("{start}{MOUNT_ERROR}{cause}"),
        None => format!("{start}{MOUNT_ERROR}{HIDDEN}"),
    }
}

/// The hidden values that the error may repeat, longest first. Drivers split their options, and Go escapes
/// quotes, so the parts of a value count too.
fn hidden_values<'a>(spec: &'a TaskSpec, error: &str) -> Vec<&'a str> {
    let container = &spec.container;
    // A program often has the name of its image or volume, which other errors must keep.
    let program = container.command.iter().chain(&container.args).next();
    let program = program.filter(|_| error.contains("exec"));
    let options = (container.mounts.iter().map(|mount| &mount.volume.driver.options))
        .chain(spec.log_driver.iter().map(|driver| &driver.options))
        .chain(spec.networks.iter().map(|network| &network.driver_opts));
    let mut values = Vec::from_iter(container.env.iter().map(String::as_str));
    values.retain(|variable| variable.contains('='));
    for value in options.flat_map(|options| options.values()).chain(program) {
        values.push(value);
        let parts = value.split(|c: char| c.is_whitespace() || ",;:=@?&{}\"'\\".contains(c));
        values.extend(parts.map(|part| part.trim_matches('/')));
    }
    values.retain(|value| value.len() >= MIN_LEN && !KEYWORDS.contains(value));
    values.sort_by_key(|value| Reverse(value.len()));
    values
}

/// Replaces `value` wherever it is not a part of a longer word.
fn mask(text: &str, value: &str) -> String {
    let mut masked = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(value) {
        let end = start + value.len();
        let continues_word = text[..start].ends_with(char::is_alphanumeric)
            && value.starts_with(char::is_alphanumeric)
            || text[end..].starts_with(char::is_alphanumeric) && value.ends_with(char::is_alphanumeric);
        if !continues_word {
            masked.extend([&text[copied..start], HIDDEN]);
            copied = end;
        }
    }
    masked + &text[copied..]
}

#[cfg(test)]
mod tests {
    use skep_model::Driver;

    use super::*;

    fn public(program: &str, log_option: &str, error: &str) -> String {
        let mut task = Task::default();
        task.spec.container.args = vec![program.to_string(), "file".to_string()];
        task.spec.container.env = vec!["DATA=/srv/data".to_string(), "=hunter2".to_string()];
        task.spec.log_driver = Some(Driver {
            options: [("key".to_string(), log_option.to_string())].into(),
            ..Driver::default()
        });
        task.status.state = TaskState::Failed.into();
        task.status.err = error.to_string();
        public_error(&task)
    }

    #[test]
    fn hidden_values_are_removed() {
        for (error, expected) in [
            (
                r#"exec: "mysql -p\"hunter2\"": executable file not found"#,
                r#"exec: "(hidden) -p\"(hidden)\"": executable file not found"#,
            ),
            (
                "lookup logs.example: no such host",
                "lookup (hidden): no such host",
            ),
            (
                "invalid environment variable: =hunter2",
                "invalid environment variable: (hidden)",
            ),
            (
                "failed to mount local volume: mount //a/b:/c, data: pass=x: permission denied",
                "failed to mount local volume: permission denied",
            ),
            (
                "failed to mount local volume: mount //a/b:/c, data: pass=x",
                "failed to mount local volume: (hidden)",
            ),
            (
                r#"failed to expand templated secret s1: template: expansion:1: function "x" not defined"#,
                "failed to expand templated secret s1",
            ),
        ] {
            let option = "https://me:token@logs.example:8088";
            assert_eq!(public(r#"mysql -p"hunter2""#, option, error), expected);
        }
    }

    #[test]
    fn ordinary_errors_are_unchanged() {
        for (program, option, error) in [
            ("task", "1", "task: non-zero exit (1)"),
            ("redis", "10m", "No such image: redis:9"),
            ("sh", "bind", "bind source path does not exist: /srv/data"),
            ("postgres", "", "volume postgres is missing"),
            ("sh", "port", "the operation is not supported"),
        ] {
            assert_eq!(public(program, option, error), error);
        }
    }
}
