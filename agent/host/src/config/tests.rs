//! Tests the configuration file's error messages, the precedence of settings, and the example file that the
//! package installs.

use clap::{Args, Command};

use super::*;

const EXAMPLE: &str = include_str!("../../../../packaging/skep.example.toml");

fn cli() -> Command {
    Command::new("skep").subcommand(Options::augment_args(Command::new("agent")))
}

fn read(text: &str) -> anyhow::Result<ConfigFile> {
    ConfigFile::parse(Path::new("skep.toml"), text)
}

fn parse_error(text: &str) -> String {
    read(text).unwrap_err().to_string()
}

fn started(file: &ConfigFile, options: &[&str]) -> Vec<Setting> {
    let command = file.apply_defaults(cli());
    let line = ["skep", "agent"].iter().chain(options);
    let matches = command.try_get_matches_from(line).unwrap();
    file.settings(matches.subcommand_matches("agent").unwrap())
}

fn find<'a>(settings: &'a [Setting], name: &str) -> (&'a str, String) {
    let setting = settings.iter().find(|setting| setting.name == name).unwrap();
    (setting.value.as_deref().unwrap_or("-"), setting.from.to_string())
}

#[test]
fn the_file_is_read_as_people_save_it() {
    for file in skep_saved_files::saved_files("attach = \"clsact\"\n", Some("#")).unwrap() {
        let settings = started(&ConfigFile::read_from(Some(&file)).unwrap(), &[]);
        assert_eq!(find(&settings, "attach").0, "clsact", "{file:?}");
    }
}

#[test]
fn errors_include_line_number() {
    assert_eq!(
        parse_error("\natach = \"auto\"\nstate-dirs = 3"),
        "skep.toml, line 2: there is no setting atach. Do you mean attach?\n\
         skep.toml, line 3: there is no setting state-dirs. Do you mean state-dir?"
    );
    assert_eq!(
        parse_error("attach = \"tc\""),
        "skep.toml, line 1: attach cannot be \"tc\": it must be one of auto, clsact"
    );
    assert_eq!(
        parse_error("help = true"),
        "skep.toml, line 1: there is no setting help"
    );
    assert!(
        parse_error("newest-level = 99").contains("line 1: newest-level cannot be \"99\": 99 is not in 1..=")
    );
    assert!(parse_error("max-connections = 1000").contains("1000 is not in 131072..=8388608"));
    assert!(parse_error("log = \"loud\"").contains("loud is not a log level"));
    assert!(parse_error("socket = [\"/a\"]").contains("not a value of type array"));
    assert!(
        parse_error("max-connections = 1e6").contains("an integer, true or false, not a value of type float")
    );
    assert!(parse_error("[agent]\nattach = \"auto\"").contains("line 1: there are no sections"));
    assert!(parse_error("log = \"info\"\nlog = \"warn\"").starts_with("skep.toml, line 2: duplicate key"));
    assert!(parse_error("log = info").starts_with("skep.toml, line 1: "));
}

#[test]
fn option_overrides_file_and_file_overrides_default() {
    let file = read("# x\nattach = \"clsact\"\nstate-dir = '/srv/skep'\nnewest-level = 1").unwrap();
    let settings = started(&file, &["--state-dir", "/data"]);
    assert_eq!(find(&settings, "attach"), ("clsact", "skep.toml, line 2".into()));
    assert_eq!(
        find(&settings, "state-dir"),
        ("/data", "option --state-dir".into())
    );
    assert_eq!(
        find(&settings, "socket"),
        ("/run/skep/docker.sock", "default".into())
    );
    assert_eq!(find(&settings, "newest-level"), ("1", "skep.toml, line 4".into()));
    assert_eq!(find(&settings, "floating-ip-hook"), ("-", "default".into()));
    let hidden = started(&read("").unwrap(), &[]);
    assert!(hidden.iter().all(|setting| setting.name != "newest-level"));
}

/// The values in the comments are the real defaults, and no setting is missing.
#[test]
fn the_example_shows_the_defaults() {
    assert!(read(EXAMPLE).unwrap().entries.is_empty());
    let is_setting = |line: &&str| line.starts_with('#') && !line.starts_with("# ") && line.len() > 1;
    let lines = EXAMPLE.lines().filter(is_setting).map(|line| &line[1..]);
    let example = read(&lines.collect::<Vec<_>>().join("\n")).unwrap();
    let mut left = ConfigFile::default().settings_without_overrides().unwrap();
    for entry in &example.entries {
        let at = left.iter().position(|setting| setting.name == entry.key);
        let setting = left.remove(at.unwrap_or_else(|| panic!("{} is there twice, or hidden", entry.key)));
        match setting.name.as_str() {
            // This default depends on the host.
            "docker-socket" => assert_eq!(entry.value, docker_socket::DEFAULT_SOCKET),
            "floating-ip-hook" | "max-connections" => assert_eq!(setting.value, None),
            _ => assert_eq!(
                setting.value.as_deref(),
                Some(entry.value.as_str()),
                "{}",
                entry.key
            ),
        }
    }
    assert_eq!(left, [], "settings that the example lacks");
}

#[test]
fn the_reference_lists_each_setting_with_its_default() {
    let page = include_str!("../../../../docs/reference/settings.md");
    let settings = ConfigFile::default().settings_without_overrides().unwrap();
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    assert_eq!(rows.count(), settings.len(), "the rows of the table");
    for setting in settings {
        let default = match (setting.name.as_str(), setting.value) {
            // This default depends on the host.
            ("docker-socket", _) => format!("`{}`", docker_socket::DEFAULT_SOCKET),
            (_, Some(value)) => format!("`{value}`"),
            (_, None) => "none".to_string(),
        };
        let row = format!("| `{}` | {default} |", setting.name);
        assert!(page.contains(&row), "docs/reference/settings.md lacks {row}");
    }
}
