//! `skep volume backup on`, `off`, `status` and `password`: where backups go, and the password that opens
//! them without the swarm. Secrets are never command-line options, because other users can read a command
//! line.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use skep_client::output::Format;
use skep_client::prompt::prompt_hidden;
use skep_common::pem_text::separate_blocks;
use skep_common::text_file;
use skep_host::{say, say_error, terminal};
use skep_volume::api::requests::{
    AddPassword, ConfirmPassword, GetRepository, Probe, ProbeResult, Recover, RemoveRepository,
    RepositoryConfig, RepositoryInfo, SetRepository, SetSchedule,
};
use skep_volume::backups::other_swarms::NONE;

use super::jobs::request;
use crate::commands::json;

const CONFIRM_FIRST: &str =
    "first confirm that you have the password of the present backups: skep volume backup password confirm";
const NO_REPOSITORY: &str =
    "the swarm has no backup repository: set one with 'skep volume backup on LOCATION'";

#[derive(Debug, clap::Args)]
pub struct RepositoryOptions {
    /// s3://BUCKET/PREFIX, or a directory that all nodes have mounted. The S3 key is read from
    /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, or prompted for. Without a location,
    /// the current repository stays
    location: Option<String>,
    #[command(flatten)]
    server: ServerOptions,
    /// A file with the repository's password [default: a random password for a new repository, and a prompt
    /// for an existing one]
    #[arg(long, value_name = "FILE", requires = "location")]
    password_file: Option<PathBuf>,
    /// When backups run: a schedule as in the label skep.cron.schedule, or off [default: 0 3 * * *]
    #[arg(long)]
    schedule: Option<String>,
    /// Create a new repository at the current location, because the old one is gone. The swarm forgets the
    /// key to the old one
    #[arg(long, requires = "location")]
    replace_lost: bool,
    /// Take over the volumes of a lost swarm from its backups: that swarm's id, or none. Needed if the
    /// repository has such backups
    #[arg(long, value_name = "SWARM")]
    recover: Option<String>,
}

// How to reach a bucket. The command must have an argument `location`. A doc comment would replace its help.
#[derive(Debug, clap::Args)]
pub struct ServerOptions {
    /// The S3 server, such as https://s3.example.com [default: Amazon S3]
    #[expect(rustdoc::bare_urls, reason = "the comment is the help text")]
    #[arg(long, value_name = "URL", requires = "location")]
    endpoint: Option<String>,
    /// The bucket's region
    #[arg(long, default_value = "us-east-1")]
    region: String,
    /// Use the IAM role of each node's EC2 instance, and no S3 key
    #[arg(long, requires = "location")]
    instance_role: bool,
    /// A file with the root certificates for the S3 server, instead of each node's own
    #[arg(long, value_name = "FILE", requires = "endpoint")]
    ca_file: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
pub enum PasswordCommand {
    /// Confirm that you keep the password outside of the swarm, by entering it
    Confirm {
        /// Read the password from a file
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// Add a new password to the repository. Use this if you have lost the old one
    Create,
}

/// Whether the current repository may be removed or replaced. That needs the user's confirmation that they
/// have its password. Otherwise the swarm could forget the only copy of that password, and nobody could open
/// the backups.
fn may_leave(current: Option<&RepositoryInfo>) -> bool {
    current.is_none_or(|repository| repository.is_password_confirmed)
}

pub async fn off() -> anyhow::Result<()> {
    ensure!(may_leave(request(GetRepository).await?.as_ref()), CONFIRM_FIRST);
    request(RemoveRepository).await?;
    show(Format::Table).await
}

pub async fn show(format: Format) -> anyhow::Result<()> {
    let repository = request(GetRepository).await?;
    format.print(json::Repository::from(&repository), || {
        format_repository(repository)
    })
}

pub async fn on(options: RepositoryOptions) -> anyhow::Result<()> {
    let before = request(GetRepository).await?;
    ensure!(before.is_some() || options.location.is_some(), NO_REPOSITORY);
    let may_leave = may_leave(before.as_ref());
    if let Some(location) = &options.location {
        let config = config(location, &options.server)?;
        say_error!("connecting to {}", config.location);
        let found = request(Probe(config.clone())).await?;
        ensure!(
            found != ProbeResult::Nothing || options.recover.as_deref().is_none_or(|swarm| swarm == NONE),
            "this manager finds no backups to recover at {location}"
        );
        let is_present = |repository: RepositoryInfo| {
            repository.location == config.location && repository.endpoint == config.endpoint
        };
        let is_lost = found == ProbeResult::Nothing && before.is_some_and(is_present);
        ensure!(
            !is_lost || options.replace_lost,
            "this manager does not find the swarm's backups at {location}. Is a mount missing? If they are gone, add --replace-lost"
        );
        ensure!(
            may_leave || is_lost || found == ProbeResult::OwnRepository,
            CONFIRM_FIRST
        );
        let is_password_new = found == ProbeResult::Nothing && options.password_file.is_none();
        let password = match (&options.password_file, found) {
            (Some(file), _) => Some(read_password(Some(file))?),
            (None, ProbeResult::Nothing) => Some(new_password()?),
            (None, ProbeResult::OtherRepository) => Some(read_password(None)?),
            (None, ProbeResult::OwnRepository) => None,
        };
        let may_remove = request(SetRepository {
            config,
            password,
            is_password_new,
            schedule: options.schedule,
            recover: options.recover.clone(),
        })
        .await?;
        if !may_remove {
            say!("The key may not delete, so Skep removes no old backups.");
        }
    } else if let Some(schedule) = options.schedule {
        request(SetSchedule(schedule)).await?;
    }
    if let Some(swarm) = options.recover.filter(|swarm| swarm != NONE) {
        let lines = request(Recover(swarm.into())).await?;
        say!(
            "Each volume is restored when its service is deployed, unless a node still has it:\n  {}",
            lines.join("\n  ")
        );
    }
    show(Format::Table).await
}

fn format_repository(repository: Option<RepositoryInfo>) -> String {
    let Some(repository) = repository else {
        return "The swarm has no repository for backups of volumes.".to_string();
    };
    let server = if repository.endpoint.is_empty() {
        String::new()
    } else {
        format!(" at {}", repository.endpoint)
    };
    let mut text = format!(
        "Backups go to {}{server}. Schedule: {}",
        repository.location, repository.schedule
    );
    if !repository.is_password_confirmed {
        text +=
            "\nWhen you have stored the password, confirm that with 'skep volume backup password confirm'.";
    }
    text
}

/// Describes the repository at `location`. May prompt for the S3 key.
pub fn config(location: &str, options: &ServerOptions) -> anyhow::Result<RepositoryConfig> {
    let location = location.trim_end_matches('/').to_string();
    if !location.starts_with("s3://") {
        ensure!(
            location.starts_with('/'),
            "{location:?} is neither s3://BUCKET/PREFIX nor the absolute path of a directory"
        );
        ensure!(options.endpoint.is_none(), "a directory has no endpoint");
        return Ok(RepositoryConfig {
            location,
            ..RepositoryConfig::default()
        });
    }
    let secret = |variable: &str, name: &str| {
        if options.instance_role {
            return Ok(String::new());
        }
        let value = std::env::var(variable).or_else(|_| prompt_hidden(&format!("Enter the {name}:")))?;
        ensure!(
            !value.is_empty(),
            "the {name} is needed: enter it, or set {variable}"
        );
        Ok(value)
    };
    let region = options.region.clone();
    // Use `AWS_SESSION_TOKEN` only if the access key also comes from the environment. The token does not
    // belong to a key that the user types.
    let is_key_from_env = !options.instance_role && std::env::var_os("AWS_ACCESS_KEY_ID").is_some();
    let session_token = std::env::var("AWS_SESSION_TOKEN")
        .ok()
        .filter(|_| is_key_from_env);
    let amazon = || format!("https://s3.{region}.amazonaws.com");
    Ok(RepositoryConfig {
        location,
        endpoint: options
            .endpoint
            .as_ref()
            .map_or_else(amazon, |url| url.trim_end_matches('/').to_string()),
        key_id: secret("AWS_ACCESS_KEY_ID", "id of the S3 key")?,
        secret_key: secret("AWS_SECRET_ACCESS_KEY", "secret of the S3 key")?,
        session_token: session_token.unwrap_or_default(),
        roots: options
            .ca_file
            .as_deref()
            .map(read_roots)
            .transpose()?
            .unwrap_or_default(),
        region,
    })
}

fn read_roots(file: &Path) -> anyhow::Result<String> {
    let text = text_file::read(file).with_context(|| format!("read {}", file.display()))?;
    Ok(separate_blocks(&text))
}

fn read_password(file: Option<&Path>) -> anyhow::Result<String> {
    let password = match file {
        Some(file) => {
            let text = text_file::read_exact(file).with_context(|| format!("read {}", file.display()))?;
            text.trim().to_string()
        }
        None => prompt_hidden("Enter the password of the backups:")?,
    };
    ensure!(
        !password.is_empty(),
        "the password of the backups is needed: enter it, or use --password-file"
    );
    Ok(password)
}

/// Generates a password of 128 random bits, and prints it before it is used.
fn new_password() -> anyhow::Result<String> {
    let password = rand::random::<[u32; 4]>()
        .map(|part| format!("{part:08x}"))
        .join("-");
    let text = format!(
        "This password opens the backups, with Skep or with restic:\n\n    {password}\n\nKeep it outside of the swarm, for example in a \
         password manager. Skep cannot show it again.\n"
    );
    terminal::try_line(&text).context("print the new password")?;
    Ok(password)
}

pub async fn password(command: PasswordCommand) -> anyhow::Result<()> {
    ensure!(request(GetRepository).await?.is_some(), NO_REPOSITORY);
    match command {
        PasswordCommand::Create => {
            request(AddPassword(new_password()?)).await?;
            say!(
                "When you have stored the password, confirm that with 'skep volume backup password confirm'. Earlier passwords stay valid."
            );
        }
        PasswordCommand::Confirm { password_file } => {
            request(ConfirmPassword(read_password(password_file.as_deref())?)).await?;
            say!("The password is right.");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs restic"]
    fn a_password_file_gives_the_same_password_as_in_restic() {
        let dir = tempfile::tempdir().unwrap();
        let restic = |arguments: &[&str], variable: &str, value: &str| {
            let mut command = std::process::Command::new("restic");
            command
                .args(["--no-cache", "--repo"])
                .arg(dir.path())
                .args(arguments);
            let output = command.env(variable, value).output().unwrap();
            assert!(output.status.success(), "{value}: {output:?}");
        };
        restic(&["init"], "RESTIC_PASSWORD", "cörrect horse");
        for file in skep_saved_files::saved_files("cörrect horse\n", None).unwrap() {
            assert_eq!(read_password(Some(&file)).unwrap(), "cörrect horse", "{file:?}");
            restic(
                &["--no-lock", "cat", "config"],
                "RESTIC_PASSWORD_FILE",
                file.to_str().unwrap(),
            );
        }
    }

    #[test]
    fn a_password_in_another_encoding_is_refused() {
        let latin1 = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        std::fs::write(&latin1, b"c\xf6rrect horse\n").unwrap();
        let error = format!("{:#}", read_password(Some(&latin1)).unwrap_err());
        assert!(error.contains("not valid UTF-8"), "{error}");
    }

    #[test]
    fn the_ca_file_is_read_as_people_save_it() {
        let root = rcgen::generate_simple_self_signed(["ca".to_string()])
            .unwrap()
            .cert
            .pem();
        // The first root lacks its final newline.
        for file in skep_saved_files::saved_files(&format!("{}{root}", root.trim_end()), Some("#")).unwrap() {
            let roots = read_roots(&file).unwrap();
            let starts = roots
                .lines()
                .filter(|line| *line == "-----BEGIN CERTIFICATE-----");
            assert_eq!(starts.count(), 2, "{file:?}");
            let client = skep_http_client::client("https://s3.test", Some(roots.as_bytes()));
            assert!(client.is_ok_and(|builder| builder.build().is_ok()), "{file:?}");
        }
    }
}
