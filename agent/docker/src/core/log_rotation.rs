//! Limits a task's log, if nothing else does.

use skep_host::core::dockerd::StartSettings;
use skep_model::Driver;

const JSON_FILE: &str = "json-file";

/// Returns the task's log driver with a limit, or `None` if it needs none. `engine` has the Engine's defaults, whose
/// options count only for its own driver (moby daemon/logs.go, `mergeAndVerifyLogConfig`).
pub fn with_limit(own: Option<&Driver>, engine: &StartSettings) -> Option<Driver> {
    let mut driver = own.cloned().unwrap_or_default();
    if driver.name.is_empty() {
        driver.name.clone_from(&engine.log_driver);
    }
    let has = |key: &str| {
        driver.options.contains_key(key)
            || engine.log_driver == JSON_FILE && engine.log_options.contains_key(key)
    };
    if driver.name != JSON_FILE || has("max-size") {
        return None;
    }
    let count = (!has("max-file")).then_some(("max-file", "3"));
    let limits = count.into_iter().chain([("max-size", "100m")]);
    driver
        .options
        .extend(limits.map(|(key, value)| (key.to_string(), value.to_string())));
    Some(driver)
}

#[cfg(test)]
mod tests {
    use skep_host::core::dockerd::CommandLine;

    use super::*;

    /// Parses `NAME KEY=VALUE ...`.
    fn driver(text: &str) -> Driver {
        let mut words = text.split(' ');
        let name = words.next().unwrap().to_string();
        let options = words.map(|word| word.split_once('=').unwrap());
        Driver {
            name,
            options: options.map(|(key, value)| (key.into(), value.into())).collect(),
        }
    }

    #[test]
    fn only_a_json_file_without_a_limit_gets_one() {
        let limited = Some("json-file max-file=3 max-size=100m");
        for (own, flags, expected) in [
            (None, "", limited),
            (
                Some(" tag=a"),
                "",
                Some("json-file tag=a max-file=3 max-size=100m"),
            ),
            (
                Some("json-file max-file=9"),
                "",
                Some("json-file max-file=9 max-size=100m"),
            ),
            (
                Some("json-file"),
                "--log-driver=local --log-opt=max-size=1m",
                limited,
            ),
            (None, "--log-opt=max-file=5", Some("json-file max-size=100m")),
            (None, "--log-opt max-size=1g", None),
            (Some("json-file"), "--log-opt=max-size=1g", None),
            (Some("json-file max-size=-1"), "", None),
            (Some("local"), "", None),
            (Some(" tag=a"), "--log-driver=journald", None),
        ] {
            let command = CommandLine(flags.split(' ').map(String::from).collect());
            let engine = StartSettings::parse(&command, "").unwrap();
            assert_eq!(
                with_limit(own.map(driver).as_ref(), &engine),
                expected.map(driver),
                "{own:?} {flags}"
            );
        }
    }
}
