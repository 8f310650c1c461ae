//! Keeps the end of a running program's output, and the line that describes its progress.

use std::collections::VecDeque;

const MAX_LINES: usize = 40;

#[derive(Default)]
pub struct Tail {
    lines: VecDeque<String>,
    /// The latest state of cargo's progress bar.
    build: Option<String>,
}

impl Tail {
    pub fn push(&mut self, line: &str) {
        if let Some(build) = parse_progress_bar(line) {
            self.build = Some(build);
        } else if !line.trim().is_empty() {
            self.lines.push_back(line.trim_end().to_string());
            if self.lines.len() > MAX_LINES {
                self.lines.pop_front();
            }
        }
    }

    /// Returns the progress of a build, or else the last line.
    pub fn status(&self) -> Option<&str> {
        self.build.as_ref().or(self.lines.back()).map(|line| line.trim())
    }

    /// Returns the last lines, without the progress bar.
    pub fn text(&self) -> String {
        Vec::from_iter(self.lines.iter().map(String::as_str)).join("\n")
    }
}

/// Parses a line such as `Building [==>  ] 12/40: tokio, syn`.
fn parse_progress_bar(line: &str) -> Option<String> {
    let (_, state) = line.trim().strip_prefix("Building [")?.split_once("] ")?;
    Some(format!("compiling {}", state.trim().replacen('/', " of ", 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_is_the_progress_bar_and_errors_omit_it() {
        let mut tail = Tail::default();
        assert_eq!(tail.status(), None);
        tail.push("   Compiling syn v2.0.0");
        assert_eq!(tail.status(), Some("Compiling syn v2.0.0"));
        tail.push("    Building [==>     ] 12/40: tokio, syn(build)     ");
        tail.push("          ");
        tail.push("error: no");
        assert_eq!(tail.status(), Some("compiling 12 of 40: tokio, syn(build)"));
        assert_eq!(tail.text(), "   Compiling syn v2.0.0\nerror: no");
    }
}
