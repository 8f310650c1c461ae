//! Deploys the unchanged Traefik stack files in `traefik_stacks/`, and runs the checks at the top of each
//! file.
//! - `# ask URL [OPTIONS OF CURL] = STATUS [TEXT]` sends a request and checks the response.
//! - `# always ...` is like `fetch`, but requires that response several times in a row, through all nodes.
//! - `# list TEXT` requires TEXT in the output of `skep gateway ls`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::until;

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[slow(
    "stacks_for_traefik_work_unchanged",
    stacks_for_traefik_work_unchanged,
)];

/// What such stacks expect of Traefik's own configuration.
const SHARED: &[&[&str]] = &[
    &[
        "https-redirect",
        "redirectscheme.scheme=https",
        "redirectscheme.permanent=true",
    ],
    &["forward-auth", "forwardauth.address=http://authelia_auth/"],
];

fn stacks_for_traefik_work_unchanged(fixture: &Fixture) -> Result<()> {
    for middleware in SHARED {
        let set = ["gateway", "middleware", "set"];
        fixture.node(1).skep(&[&set[..], middleware].concat())?;
    }
    let files = files()?;
    for (name, file) in &files {
        let file = file.to_str().context("the file's name is not text")?;
        fixture.docker(&[
            "stack",
            "deploy",
            "--detach=true",
            "--resolve-image",
            "never",
            "-c",
            file,
            name,
        ])?;
    }
    let mut wrong = Vec::new();
    for (name, file) in &files {
        let text = fs::read_to_string(file)?;
        for line in text.lines() {
            // The tasks of all stacks start at the same time. After a failure, the other checks only complete
            // the report.
            let max_wait = if wrong.is_empty() {
                2 * DEFAULT_TIMEOUT
            } else {
                DEFAULT_TIMEOUT / 4
            };
            let outcome = match line.split_once(' ').map(|(_, rest)| rest.split_once(' ')) {
                Some(Some(("ask", rest))) if line.starts_with('#') => check(fixture, rest, &[2], max_wait),
                Some(Some(("always", rest))) if line.starts_with('#') => {
                    check(fixture, rest, &[1, 2, 3].repeat(4), max_wait)
                }
                Some(Some(("list", rest))) if line.starts_with('#') => listed(fixture, rest),
                _ => Ok(()),
            };
            wrong.extend(outcome.err().map(|error| format!("{name}: {line}: {error:#}")));
        }
    }
    let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    fixture.docker(&[&["stack", "rm"], &names[..]].concat())?;
    println!("    {} stacks", names.len());
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

fn files() -> Result<Vec<(String, PathBuf)>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/web/traefik_stacks");
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path
            .file_stem()
            .and_then(|name| name.to_str())
            .context("a file without a name")?;
        files.push((name.to_string(), path));
    }
    files.sort();
    Ok(files)
}

/// Sends the request through each of `nodes` in turn. The first node is the one on which the stack was
/// deployed.
fn check(fixture: &Fixture, line: &str, nodes: &[usize], max_wait: Duration) -> Result<()> {
    let (request, expected) = line.split_once(" = ").context("no response")?;
    let (status, text) = expected.split_once(' ').unwrap_or((expected, ""));
    let mut words = request.split(' ');
    let url = words.next().context("no URL")?;
    let options: Vec<&str> = words.collect();
    let mut last = None;
    let found = until("the response", max_wait, || {
        for node in nodes {
            let page = fixture.fetch(*node, url, &options)?;
            if page.status.to_string() != status || !page.text.to_lowercase().contains(&text.to_lowercase()) {
                last = Some(page);
                return Ok(None);
            }
        }
        Ok(Some(()))
    });
    match found {
        Ok(_) => Ok(()),
        Err(error) => bail!("{error:#}; the last response: {last:?}"),
    }
}

fn listed(fixture: &Fixture, text: &str) -> Result<()> {
    let shown = fixture.node(3).skep(&["gateway", "ls"])?;
    ensure!(shown.contains(text), "{shown}");
    Ok(())
}
