//! `skep manuals`: generates the package's man pages and shell completions from the same definitions as
//! `--help`.

use std::fs;
use std::path::Path;

use anyhow::Context;
use clap::Command;
use clap_complete::{Shell, generate_to};

/// The path of each shell's completion file, relative to `/usr/share`.
const SHELLS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions/skep"),
    (Shell::Fish, "fish/vendor_completions.d/skep.fish"),
    (Shell::Zsh, "zsh/vendor-completions/_skep"),
];

/// Writes the man pages and shell completions into the directory `share`, which has the layout of
/// `/usr/share`.
///
/// # Errors
/// Fails if a file cannot be written.
pub fn run(command: &Command, share: &Path) -> anyhow::Result<()> {
    let pages = share.join("man/man1");
    fs::create_dir_all(&pages).with_context(|| format!("create {}", pages.display()))?;
    clap_mangen::generate_to(command.clone(), &pages).context("write the man pages")?;
    for (shell, file) in SHELLS {
        let file = share.join(file);
        let dir = file.parent().context("a completion has a directory")?;
        fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let written = generate_to(shell, &mut without_hidden(command), "skep", dir)?;
        fs::rename(written, file)?;
    }
    Ok(())
}

/// Copies the command without its hidden parts, which shells would otherwise complete too.
fn without_hidden(command: &Command) -> Command {
    let options = command.get_arguments().filter(|option| !option.is_hide_set());
    let commands = command.get_subcommands().filter(|command| !command.is_hide_set());
    let mut visible = Command::new(leak(command.get_name()))
        .args(options.cloned())
        .subcommands(commands.map(self::without_hidden));
    if let Some(about) = command.get_about() {
        visible = visible.about(about.clone());
    }
    if let Some(version) = command.get_version() {
        visible = visible.version(leak(version));
    }
    visible
}

/// clap needs `'static` names. The leak is harmless, because the program exits soon.
fn leak(name: &str) -> &'static str {
    name.to_string().leak()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_commands_are_not_offered() {
        let dir = tempfile::tempdir().unwrap();
        run(&crate::commands::command(), dir.path()).unwrap();
        for (_, file) in SHELLS {
            let text = fs::read_to_string(dir.path().join(file)).unwrap();
            assert!(text.contains("doctor"), "{file}");
            assert!(
                !text.contains("relay") && !text.contains("newest-level"),
                "{file}"
            );
        }
    }
}
