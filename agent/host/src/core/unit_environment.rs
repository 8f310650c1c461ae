//! Expands the variables in a systemd unit's command line (systemd.exec(5), systemd.service(5)). Debian's
//! `docker.service` takes dockerd's options from `DOCKER_OPTS` in `/etc/default/docker`.

use std::collections::BTreeMap;

/// The variables that a unit sets.
#[derive(Debug)]
pub struct UnitEnvironment(BTreeMap<String, String>);

impl UnitEnvironment {
    /// `property` is the unit's `Environment`, as `systemctl show` prints it. `files` has the contents of its
    /// `EnvironmentFiles`. Files override the property, and later files override earlier ones.
    pub fn parse(property: &str, files: &[String]) -> Self {
        let mut assignments = split(property, ' ');
        for file in files {
            let lines = file.lines().filter(|line| !is_comment(line));
            assignments.extend(split(&Vec::from_iter(lines).join("\n"), '\n'));
        }
        let pairs = assignments.iter().filter_map(|text| text.split_once('='));
        let pairs = pairs.map(|(name, value)| (name.trim().to_string(), value.trim().to_string()));
        Self(pairs.collect())
    }

    /// Replaces each `${NAME}`, and each word `$NAME`. A variable that the unit does not set stays as it is.
    pub fn expand(&self, command: &str) -> String {
        let expand_word = |word: &str| match word.strip_prefix('$').and_then(|name| self.0.get(name)) {
            Some(value) => split(&value.replace(['\n', '\t'], " "), ' ').join(" "),
            None => self.0.iter().fold(word.to_string(), |word, (name, value)| {
                word.replace(&format!("${{{name}}}"), value)
            }),
        };
        Vec::from_iter(command.split(' ').map(expand_word)).join(" ")
    }
}

/// Whether a line of a unit file or an environment file is a comment.
pub fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with(['#', ';'])
}

/// Splits at each `separator` outside of quotes. Removes quotes, escapes and empty parts.
fn split(text: &str, separator: char) -> Vec<String> {
    let (mut parts, mut part, mut quote) = (Vec::new(), String::new(), None);
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match (character, quote) {
            ('\\', None | Some('"')) => part.extend(characters.next().filter(|next| *next != '\n')),
            ('"' | '\'', None) => quote = Some(character),
            (_, Some(open)) if character == open => quote = None,
            (_, None) if character == separator => parts.push(std::mem::take(&mut part)),
            _ => part.push(character),
        }
    }
    parts.push(part);
    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expand(property: &str, files: &[&str], command: &str) -> String {
        let files = Vec::from_iter(files.iter().map(ToString::to_string));
        UnitEnvironment::parse(property, &files).expand(command)
    }

    #[test]
    fn each_form_of_an_assignment_gives_the_same_options() {
        for file in [
            "OPTS=--data-root /a",
            "OPTS=\"--data-root /a\"\n",
            " OPTS = '--data-root /a'\r\n",
            "OPTS=\"--data-root '/a'\"",
            "OPTS=\"--data-root \\\n  /a\"",
            "OPTS=\"--data-root\n\t/a\"\nOTHER=b",
            "# Don't use this.\nOPTS=--old\n\nOPTS=--data-root /a\n#OPTS=--off\n;OPTS=--off",
        ] {
            let command = expand("", &[file], "dockerd $OPTS -D");
            assert_eq!(command, "dockerd --data-root /a -D", "{file}");
        }
    }

    #[test]
    fn files_override_the_unit() {
        let (property, command) = ("A=unit B=unit \"C=in unit\"", "$A --b=${B} $C $D");
        assert_eq!(
            expand(property, &["A=first\nB=first", "A=second"], command),
            "second --b=first in unit $D"
        );
    }
}
