//! Recognizes the database servers that a container starts, and their data directories. The program decides,
//! and the files in a volume never do. This file follows the container's command through launchers and scripts.
//! `databases/servers.rs` has the table of servers.

mod servers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use skep_model::database::Server;

use super::shell_script::{self, Command, UNKNOWN, assignment};

const SHELLS: [&str; 5] = ["sh", "ash", "bash", "dash", "zsh"];
/// Programs that run the command which follows their options. Entrypoints build their command with `set --`.
const LAUNCHERS: [&str; 18] = [
    "busybox",
    "catatonit",
    "chpst",
    "docker-init",
    "dumb-init",
    "env",
    "exec",
    "ionice",
    "nice",
    "nohup",
    "numactl",
    "runuser",
    "set",
    "setpriv",
    "setsid",
    "sudo",
    "tini",
    "xargs",
];
/// Launchers whose first operand is a user.
const USER_LAUNCHERS: [&str; 3] = ["gosu", "s6-setuidgid", "su-exec"];
/// The options of launchers that take the next word as their value.
const OPTIONS_WITH_VALUE: [&str; 8] = ["-I", "-c", "-n", "-u", "--groups", "--regid", "--reuid", "--user"];
/// The limit on nested scripts, launchers and included files. A script may call itself.
const MAX_DEPTH: usize = 12;
/// The bytes that all scripts of a container may expand to. MariaDB's entrypoint needs about a tenth.
const BUDGET: usize = 16 << 20;
/// Each file costs one call of the Engine.
const MAX_FILES: usize = 16;

/// The files that were read from the container, by absolute path. `None` if there is no such text file.
pub type Files = BTreeMap<PathBuf, Option<String>>;

/// The caller must add this path to the [`Files`], and try again.
#[derive(Debug, PartialEq)]
pub struct Unread(pub PathBuf);

/// A server's data, as the container sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct DataDirectory {
    pub server: Server,
    pub path: PathBuf,
    /// See [`skep_model::database::Database::files`].
    pub files: Vec<String>,
}

/// Returns the data directories of the servers that a container's `command` starts.
///
/// # Errors
/// The result depends on a script or a configuration file that is not in `files`.
pub fn recognize(command: &Command, working_dir: &str, files: &Files) -> Result<Vec<DataDirectory>, Unread> {
    let mut search = Search {
        files,
        working_dir: Path::new("/").join(working_dir),
        found: Vec::new(),
        budget: BUDGET,
        may_be_replica: false,
        written: BTreeMap::new(),
        is_in_script: false,
    };
    search.run(command.clone(), 0)?;
    let mut found = search.found;
    found.retain(|one| !(search.may_be_replica && one.server == Server::Redis));
    Ok(found)
}

struct Search<'a> {
    files: &'a Files,
    working_dir: PathBuf,
    found: Vec<DataDirectory>,
    budget: usize,
    /// Whether a script may make Redis a replica.
    may_be_replica: bool,
    /// The text that scripts add to each file.
    written: BTreeMap<PathBuf, String>,
    is_in_script: bool,
}

impl<'a> Search<'a> {
    fn run(&mut self, mut command: Command, depth: usize) -> Result<(), Unread> {
        let words = std::mem::take(&mut command.words);
        let Some((program, arguments)) = words.split_first() else {
            return Ok(());
        };
        if program.starts_with('-') || depth > MAX_DEPTH || self.budget == 0 {
            return Ok(());
        }
        let name = program.rsplit('/').next().unwrap_or(program);
        let rest = if let Some((name, value)) = assignment(program) {
            command.variables.set(name, value);
            arguments
        } else if LAUNCHERS.contains(&name) || program.chars().eq([UNKNOWN]) {
            skip_options(arguments)
        } else if USER_LAUNCHERS.contains(&name) {
            arguments.get(1..).unwrap_or_default()
        } else if name.contains("entrypoint") && arguments.first().is_some_and(|word| is_program(word)) {
            // An entrypoint can start the server in a branch that this command does not take.
            arguments
        } else {
            command.words = arguments.to_vec();
            return self.run_program(program, name, &command, depth);
        };
        self.run(command.with_words(rest), depth + 1)
    }

    /// `call` has the arguments of the program.
    fn run_program(&mut self, program: &str, name: &str, call: &Command, depth: usize) -> Result<(), Unread> {
        if name == "cd" {
            self.working_dir = self.absolute(call.words.last().map_or("/", String::as_str));
        } else if let (Some(path), "cat" | "echo" | "printf") = (&call.output, name) {
            let words = call.words.iter().skip_while(|word| word.starts_with('-'));
            let words = Vec::from_iter(words.map(|word| word.replace("\\n", "\n")));
            let text = words.join(if name == "echo" { " " } else { "\n" });
            let file = self.written.entry(self.absolute(path)).or_default();
            file.extend([&text, "\n", &call.input]);
        } else if let ([.., from, to], "cp") = (&call.words[..], name) {
            let include = format!("include {}\n", self.absolute(from).display());
            self.written.insert(self.absolute(to), include);
        } else if name == "eval" {
            self.run_script(&call.words.join(" "), &[], call, depth)?;
        } else if SHELLS.contains(&name) || name == "su" {
            self.run_shell(call, depth)?;
        } else if let Some(start) = servers::Start::new(program, name, call) {
            let config = start
                .config_file()
                .map(|path| self.read_config(&path, 0))
                .transpose()?;
            if let Some((path, files)) = start.data(&config.unwrap_or_default()) {
                let found = DataDirectory {
                    server: start.server(),
                    path: self.absolute(&path),
                    files,
                };
                if !found.path.to_string_lossy().contains(UNKNOWN) && !self.found.contains(&found) {
                    self.found.push(found);
                }
            }
        } else if name.ends_with(".sh") || name.contains("entrypoint") {
            let script = self.find_script(program, call)?;
            self.run_script(script, &call.words, call, depth)?;
        } else if program.contains('/') && !self.is_in_script {
            let script = self.read(program)?.filter(|text| is_shell_script(text));
            self.run_script(script.unwrap_or_default(), &call.words, call, depth)?;
        }
        Ok(())
    }

    fn run_shell(&mut self, call: &Command, depth: usize) -> Result<(), Unread> {
        let is_flags = |word: &String| word.starts_with('-') && !word.starts_with("--");
        let mut words = call.words.iter();
        let mut is_inline = false;
        // The user of `su` precedes its `-c`.
        let has_inline = call.words.iter().any(|word| word == "-c");
        while let Some(word) = words.next() {
            if word.starts_with('-') {
                is_inline |= is_flags(word) && word.contains('c');
                if is_flags(word) && word.ends_with('o') {
                    words.next();
                }
            } else if is_inline {
                // The first argument after the script is `$0`.
                let arguments = words.as_slice().get(1..).unwrap_or_default();
                return self.run_script(word, arguments, call, depth);
            } else if !has_inline || word.ends_with(".sh") {
                let words = Vec::from_iter([word].into_iter().chain(words).cloned());
                if word.contains("entrypoint") {
                    return self.run(call.with_words(&words), depth + 1);
                }
                let script = self.read(word)?.unwrap_or_default();
                return self.run_script(script, &words[1..], call, depth);
            }
        }
        Ok(())
    }

    fn run_script(
        &mut self,
        script: &str,
        arguments: &[String],
        call: &Command,
        depth: usize,
    ) -> Result<(), Unread> {
        let outer = (self.working_dir.clone(), self.is_in_script);
        // A short inline script often only calls the real one.
        self.is_in_script |= script.starts_with("#!");
        for command in shell_script::commands(script, arguments, &call.variables, &mut self.budget) {
            let has_replica = |text: &String| servers::REPLICA.iter().any(|setting| text.contains(setting));
            self.may_be_replica |= command.words.iter().any(has_replica);
            self.run(command, depth + 1)?;
        }
        (self.working_dir, self.is_in_script) = outer;
        Ok(())
    }

    /// Returns an empty script if there is none of this name.
    fn find_script(&self, program: &str, call: &Command) -> Result<&'a str, Unread> {
        let search_path = call.variables.get("PATH").filter(|_| !program.contains('/'));
        for dir in search_path.unwrap_or(".").split(':') {
            if let Some(script) = self.read(&Path::new(dir).join(program).to_string_lossy())? {
                return Ok(script);
            }
        }
        Ok("")
    }

    /// Returns a configuration file with what scripts have added, and with the files that it includes.
    fn read_config(&mut self, path: &str, depth: usize) -> Result<String, Unread> {
        let written = self
            .written
            .get(&self.absolute(path))
            .cloned()
            .unwrap_or_default();
        let stored = self.read(path)?.unwrap_or_default();
        self.budget = self.budget.saturating_sub(stored.len() + written.len());
        let mut text = String::new();
        for line in stored.lines().chain(written.lines()) {
            match line
                .trim()
                .strip_prefix("include ")
                .filter(|_| depth < MAX_DEPTH && self.budget > 0)
            {
                Some(included) => {
                    text += &self.read_config(included.trim_matches([' ', '"', '\'']), depth + 1)?
                }
                None => text.extend([line, "\n"]),
            }
        }
        Ok(text)
    }

    fn read(&self, path: &str) -> Result<Option<&'a str>, Unread> {
        let path = self.absolute(path);
        match self.files.get(&path) {
            Some(text) => Ok(text.as_deref()),
            None if self.files.len() >= MAX_FILES || path.to_string_lossy().contains(UNKNOWN) => Ok(None),
            None => Err(Unread(path)),
        }
    }

    fn absolute(&self, path: &str) -> PathBuf {
        normalize(&self.working_dir.join(path))
    }
}

/// Removes `.`, `..` and a trailing slash from an absolute path.
pub fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => drop(normal.pop()),
            _ => normal.push(component),
        }
    }
    normal
}

/// The entrypoints of the official images pass an option or a configuration file to their server.
fn is_program(word: &str) -> bool {
    !word.starts_with('-') && !word.ends_with(".conf")
}

fn is_shell_script(text: &str) -> bool {
    let interpreter = text.lines().next().and_then(|line| line.strip_prefix("#!"));
    interpreter.is_some_and(|line| line.split([' ', '/']).any(|word| SHELLS.contains(&word)))
}

fn skip_options(mut words: &[String]) -> &[String] {
    while let Some((option, rest)) = words.split_first().filter(|(word, _)| word.starts_with('-')) {
        let values = usize::from(OPTIONS_WITH_VALUE.contains(&option.as_str()));
        words = rest.get(values..).unwrap_or_default();
    }
    words
}
