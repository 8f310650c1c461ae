//! Formats an error for users: with its causes, on one line, and without the wrapper messages of libraries.

use bollard::errors::Error as BollardError;

/// An error with its causes on one line.
pub fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    skep_common::chain_without(error, is_wrapper)
}

/// Whether this is a library's wrapper error, such as "Error in the hyper legacy client". Only its cause is
/// informative.
fn is_wrapper(error: &(dyn std::error::Error + 'static)) -> bool {
    error.is::<BollardError>() || error.is::<Box<BollardError>>() || skep_common::http::is_wrapper(error)
}

/// Redacts passwords in an error message. Older Engines echo the options of a volume that they cannot mount,
/// and a task's error is shown in many places, including the dashboard.
pub fn redact_passwords(message: &str) -> String {
    let Some((before, options)) = message.split_once(", data: ") else {
        return message.to_string();
    };
    let (options, reason) = options.split_at(options.rfind(": ").unwrap_or(options.len()));
    let options = options.split(',').map(|option| match option.split_once('=') {
        Some((name @ ("password" | "password2" | "pass" | "secret"), _)) => format!("{name}=********"),
        _ => option.to_string(),
    });
    format!(
        "{before}, data: {}{reason}",
        options.collect::<Vec<_>>().join(",")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_mount_does_not_show_its_password() {
        let failed = |password| {
            format!(
                "failed to mount local volume: mount //nas/a:/b, data: username=me,password={password}: permission denied"
            )
        };
        assert_eq!(redact_passwords(&failed("hunter2")), failed("********"));
        assert_eq!(redact_passwords("no such image: a"), "no such image: a");
    }
}
