//! The table of database servers: their programs, and the settings that name their data directory.
//! `docs/concepts/volumes.md` repeats the table.

use skep_model::database::Server;

use crate::core::shell_script::{Command, UNKNOWN};

/// The settings that make Redis a replica, which gets its data from its primary.
pub const REPLICA: [&str; 2] = ["replicaof", "slaveof"];

struct Row {
    server: Server,
    programs: &'static [&'static str],
    /// The names in `/opt/bitnami/scripts/NAME/run.sh`, which starts the server in Bitnami's images.
    bitnami: &'static [&'static str],
    /// The settings that name the directory, the strongest first.
    directory: &'static [&'static str],
    default_directory: &'static str,
    /// The options that name a configuration file.
    config: &'static [&'static str],
}

const TABLE: [Row; 4] = [
    Row {
        server: Server::PostgreSql,
        programs: &["postgres", "postmaster", "pg_ctl"],
        bitnami: &["postgresql"],
        directory: &["data_directory", "D", "pgdata"],
        default_directory: "/var/lib/postgresql/data",
        config: &["config_file"],
    },
    Row {
        server: Server::Redis,
        programs: &["redis-server", "valkey-server"],
        bitnami: &["redis", "valkey"],
        directory: &["dir"],
        default_directory: ".",
        config: &[],
    },
    Row {
        server: Server::MySql,
        programs: &["mysqld", "mysqld_safe", "mariadbd", "mariadbd-safe"],
        bitnami: &["mysql", "mariadb"],
        directory: &["datadir", "h"],
        default_directory: "/var/lib/mysql",
        config: &["defaults_file", "defaults_extra_file"],
    },
    Row {
        server: Server::MongoDb,
        programs: &["mongod"],
        bitnami: &["mongodb"],
        directory: &["dbpath"],
        default_directory: "/data/db",
        config: &["config", "f"],
    },
];

/// Names and values. A later setting replaces an earlier one.
struct Settings(Vec<(String, String)>);

/// A command that starts a server of the table.
pub struct Start<'a> {
    row: &'static Row,
    call: &'a Command,
    options: Settings,
}

impl<'a> Start<'a> {
    /// `name` is the file name of `program`, and `call` has its arguments.
    pub fn new(program: &str, name: &str, call: &'a Command) -> Option<Start<'a>> {
        let script = program.strip_prefix("/opt/bitnami/scripts/");
        let bitnami = script.and_then(|script| script.strip_suffix("/run.sh"));
        let row = TABLE.iter().find(|row| match bitnami {
            Some(bitnami) => row.bitnami.contains(&bitnami),
            None => row.programs.contains(&name),
        })?;
        let has = |words: &[&str]| call.words.iter().any(|word| words.contains(&word.as_str()));
        if has(&["--help", "--version", "-V"]) || name == "pg_ctl" && !has(&["start", "restart"]) {
            return None;
        }
        let mut options = bitnami.map_or_else(Vec::new, |name| bitnami_settings(row, name, call));
        let extra = call.variables.get("VALKEY_EXTRA_FLAGS").into_iter();
        let extra = extra.flat_map(|flags| flags.split_whitespace());
        let words = Vec::from_iter(call.words.iter().map(String::as_str).chain(extra));
        options.extend((0..words.len()).filter_map(|index| option(&words[index..])));
        Some(Start {
            row,
            call,
            options: Settings(options),
        })
    }

    pub fn server(&self) -> Server {
        self.row.server
    }

    pub fn config_file(&self) -> Option<String> {
        let named = self.options.first_of(self.row.config).map(str::to_string);
        named.or_else(|| match self.row.server {
            Server::Redis => (self.call.words.first().filter(|word| !word.starts_with('-'))).cloned(),
            // The directory may have only the configuration, which then names the data directory.
            Server::PostgreSql => Some(format!("{}/postgresql.conf", self.options.get("D")?)),
            Server::MySql | Server::MongoDb => None,
        })
    }

    /// Returns the data directory and the server's files in it, or `None` if the server stores no data of its own.
    /// `config` is the text of [`Self::config_file`].
    pub fn data(&self, config: &str) -> Option<(String, Vec<String>)> {
        let lines = config.lines().filter_map(|line| line.split('#').next());
        let from_file = lines.map(|line| setting(line.trim()));
        let settings = Settings(from_file.chain(self.options.0.iter().cloned()).collect());
        let variable = self.call.variables.get("PGDATA");
        let directory = (settings.first_of(self.row.directory))
            .or(variable.filter(|_| self.row.server == Server::PostgreSql))
            .unwrap_or(self.row.default_directory);
        let files = match self.row.server {
            Server::Redis => redis_files(&settings)?,
            _ => Vec::new(),
        };
        Some((directory.to_string(), files))
    }
}

impl Settings {
    fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().rfind(|(other, _)| other == name);
        found.map(|(_, value)| value.as_str())
    }

    fn first_of(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }
}

/// Reads the option at the start of `words`: `--name=value`, `--name value`, `-Dvalue` or `name=value`.
fn option(words: &[&str]) -> Option<(String, String)> {
    let word = words.first()?;
    let (name, value) = match (word.strip_prefix("--"), word.strip_prefix('-')) {
        (Some(long), _) if long.contains(['=', ' ']) => return Some(setting(long)),
        (Some(long), _) => setting(long),
        (None, Some(short)) => {
            let (name, value) = short.split_at_checked(1)?;
            (name.to_string(), value.to_string())
        }
        (None, None) => return word.contains('=').then(|| setting(word)),
    };
    let next = words
        .get(1)
        .filter(|next| value.is_empty() && !next.starts_with('-'));
    Some((name, next.map_or(value, |next| unquote(next))))
}

/// Reads `name value`, `name = value` or `name: value`.
fn setting(text: &str) -> (String, String) {
    const SEPARATORS: [char; 4] = [' ', '\t', '=', ':'];
    let (name, value) = text.split_once(SEPARATORS).unwrap_or((text, ""));
    let value = unquote(value.trim_start_matches(SEPARATORS));
    (name.to_lowercase().replace('-', "_"), value)
}

fn unquote(value: &str) -> String {
    value.trim_matches(['"', '\'']).to_string()
}

/// Returns `None` for a sentinel, a replica, and a cache without persistence.
fn redis_files(settings: &Settings) -> Option<Vec<String>> {
    let is_replica =
        (settings.first_of(&REPLICA)).is_some_and(|primary| !["no", "no one"].contains(&primary));
    if is_replica || settings.get("sentinel").is_some() {
        return None;
    }
    let mut files = Vec::new();
    if settings.get("save") != Some("") {
        files.push(settings.get("dbfilename").unwrap_or("dump.rdb").to_string());
    }
    if (settings.get("appendonly")).is_some_and(|value| value.eq_ignore_ascii_case("yes")) {
        let dir = settings.get("appenddirname").unwrap_or("appendonlydir");
        let name = settings.get("appendfilename").unwrap_or("appendonly.aof");
        files.push(format!("{dir}/{name}"));
    }
    files.retain(|file| !file.contains(UNKNOWN));
    (!files.is_empty()).then_some(files)
}

/// Bitnami's images take their settings from variables, such as `REDIS_AOF_ENABLED`.
fn bitnami_settings(row: &Row, name: &str, call: &Command) -> Vec<(String, String)> {
    let variable = |suffix: &str| call.variables.get(&format!("{}_{suffix}", name.to_uppercase()));
    let default_directory = format!("/bitnami/{name}/data");
    let is_replica = matches!(variable("REPLICATION_MODE"), Some("slave" | "replica"));
    let settings = [
        (
            row.directory[0],
            variable("DATA_DIR").unwrap_or(&default_directory),
        ),
        ("save", variable("RDB_POLICY").unwrap_or_default()),
        ("appendonly", variable("AOF_ENABLED").unwrap_or("yes")),
        (REPLICA[0], if is_replica { "primary" } else { "no" }),
    ];
    Vec::from_iter(settings.map(|(name, value)| (name.to_string(), value.to_string())))
}
