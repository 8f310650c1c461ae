//! Builds the test images `busybox`, `skep-test` and `databases` without a registry. Also fills the directory
//! from which the test registry serves images.
//!
//! `busybox:latest` contains Debian's static busybox with all its applets. `skep-test:latest` adds
//! skep-testbox, which serves port 80.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde_json::json;

use crate::node::Node;
use crate::{command, programs, target_dir};

/// Returns the path of the image archive. Rebuilds the archive if busybox or `testbox` has changed.
pub fn archive(testbox: &Path) -> Result<PathBuf> {
    /// The threads of a process share the directory in which the archive is made.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock();
    let directory = target_dir().join("images");
    let archive = directory.join("images.tar");
    if [programs::find("busybox")?.as_path(), testbox]
        .iter()
        .all(|source| is_newer(&archive, source))
    {
        return Ok(archive);
    }
    // The archive is built under a temporary name and renamed, so that parallel runs never load a partial
    // archive.
    let work = directory.join(format!("make-{}", std::process::id()));
    let result = make(&work, testbox).and_then(|()| {
        fs::rename(work.join("images.tar"), &archive).with_context(|| format!("put {}", archive.display()))
    });
    fs::remove_dir_all(&work).with_context(|| format!("remove {}", work.display()))?;
    result.map(|()| archive)
}

/// Gives the nodes the image `databases`: busybox with this machine's PostgreSQL, SQLite and Redis.
/// `images/databases.sh` is its program.
pub fn import_databases(nodes: &[Node]) -> Result<()> {
    /// The threads of a process share the directory in which the archive is made.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock();
    let work = target_dir().join(format!("images/databases-{}", std::process::id()));
    let result = make_databases(&work).and_then(|archive| {
        let archive = archive.to_string_lossy();
        let import = [
            "import",
            "--change",
            "ENV PATH=/bin",
            "--change",
            "USER nobody",
            &archive,
            "databases",
        ];
        nodes
            .iter()
            .try_for_each(|node| node.engine(&import)?.ok().map(drop))
    });
    fs::remove_dir_all(&work).with_context(|| format!("remove {}", work.display()))?;
    result
}

fn make_databases(work: &Path) -> Result<PathBuf> {
    let root = work.join("root");
    let archive = work.join("databases.tar");
    base_files(&root)?;
    let program = root.join("bin/databases");
    fs::write(&program, include_str!("images/databases.sh"))?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    let mut pack = Command::new("sh");
    pack.args(["-c", include_str!("images/pack-databases.sh"), "sh"])
        .arg(&root);
    command::run(&mut pack, Duration::from_secs(60))?.ok()?;
    tar(&root, &archive)?;
    Ok(archive)
}

fn is_newer(output: &Path, source: &Path) -> bool {
    let modified = |path: &Path| fs::metadata(path).and_then(|data| data.modified()).ok();
    matches!((modified(output), modified(source)), (Some(output), Some(source)) if output > source)
}

fn make(work: &Path, testbox: &Path) -> Result<()> {
    let base = work.join("base");
    base_files(&base)?;
    let addition = work.join("addition/bin");
    fs::create_dir_all(&addition)?;
    fs::copy(testbox, addition.join("skep-testbox"))?;
    let out = work.join("out");
    let base_layer = layer(&base, &out, "base.tar")?;
    let test_layer = layer(&work.join("addition"), &out, "test.tar")?;
    let images = [
        image(
            &out,
            "busybox:latest",
            &[("base.tar", &base_layer)],
            json!({"Cmd": ["sh"]}),
        )?,
        image(
            &out,
            "skep-test:latest",
            &[("base.tar", &base_layer), ("test.tar", &test_layer)],
            json!({"Cmd": ["skep-testbox", "serve"], "ExposedPorts": {"80/tcp": {}, "80/udp": {}}}),
        )?,
    ];
    fs::write(out.join("manifest.json"), serde_json::to_vec(&images)?)?;
    tar(&out, &work.join("images.tar"))
}

fn base_files(root: &Path) -> Result<()> {
    for directory in ["bin", "etc", "tmp", "root", "proc", "sys", "dev", "var/www"] {
        fs::create_dir_all(root.join(directory))?;
    }
    fs::set_permissions(root.join("tmp"), fs::Permissions::from_mode(0o1777))?;
    let busybox = programs::find("busybox")?;
    fs::copy(&busybox, root.join("bin/busybox"))?;
    let applets = command::run(Command::new(busybox).arg("--list"), Duration::from_secs(10))?.ok()?;
    for applet in applets.lines().filter(|name| *name != "busybox") {
        symlink("busybox", root.join("bin").join(applet)).with_context(|| format!("applet {applet}"))?;
    }
    fs::write(
        root.join("etc/passwd"),
        "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n",
    )?;
    fs::write(root.join("etc/group"), "root:x:0:\nnogroup:x:65534:\n")?;
    Ok(())
}

/// Builds a layer and returns its digest. Equal files give equal bytes.
fn layer(root: &Path, out: &Path, name: &str) -> Result<String> {
    fs::create_dir_all(out)?;
    let path = out.join(name);
    tar(root, &path)?;
    digest(&path)
}

fn tar(root: &Path, archive: &Path) -> Result<()> {
    let mut command = Command::new("tar");
    command.args([
        "--sort=name",
        "--mtime=@0",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "-cf",
    ]);
    command::run(
        command.arg(archive).arg("-C").arg(root).arg("."),
        Duration::from_secs(60),
    )?
    .ok()?;
    Ok(())
}

/// Fills a directory for `skep-testbox registry` with the archive's first image, under each of the tags.
pub fn registry(archive: &Path, directory: &Path, tags: &[&str]) -> Result<()> {
    let blobs = directory.join("blobs");
    let manifests = directory.join("manifests");
    fs::create_dir_all(&blobs)?;
    fs::create_dir_all(&manifests)?;
    let work = directory.join("work");
    fs::create_dir_all(&work)?;
    let mut unpack = Command::new("tar");
    unpack.arg("-xf").arg(archive).arg("-C").arg(&work);
    command::run(&mut unpack, Duration::from_secs(60))?.ok()?;
    let images: serde_json::Value = serde_json::from_slice(&fs::read(work.join("manifest.json"))?)?;
    let blob = |file: &serde_json::Value, kind: &str| -> Result<serde_json::Value> {
        let file = work.join(file.as_str().context("a file's name")?);
        let digest = format!("sha256:{}", digest(&file)?);
        let size = fs::metadata(&file)?.len();
        fs::rename(&file, blobs.join(&digest))?;
        let media_type = format!("application/vnd.docker.{kind}");
        Ok(json!({"mediaType": media_type, "size": size, "digest": digest}))
    };
    let layers = images[0]["Layers"].as_array().context("layers")?;
    let layers: Result<Vec<_>> = layers.iter().map(|l| blob(l, "image.rootfs.diff.tar")).collect();
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.docker.distribution.manifest.v2+json",
        "config": blob(&images[0]["Config"], "container.image.v1+json")?,
        "layers": layers?,
    });
    let file = work.join("manifest");
    fs::write(&file, serde_json::to_vec(&manifest)?)?;
    let named = format!("sha256:{}", digest(&file)?);
    fs::rename(&file, manifests.join(&named))?;
    for tag in tags {
        symlink(&named, manifests.join(tag))?;
    }
    fs::remove_dir_all(&work)?;
    Ok(())
}

fn digest(path: &Path) -> Result<String> {
    let output = command::run(Command::new("sha256sum").arg(path), Duration::from_secs(60))?.ok()?;
    Ok(output
        .split_whitespace()
        .next()
        .context("sha256sum printed nothing")?
        .to_string())
}

/// Writes the image's configuration; returns its line of the archive's manifest.
fn image(
    out: &Path,
    name: &str,
    layers: &[(&str, &String)],
    mut config: serde_json::Value,
) -> Result<serde_json::Value> {
    config["Env"] = json!(["PATH=/bin"]);
    let text = serde_json::to_vec(&json!({
        "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
        "os": "linux",
        "created": "1970-01-01T00:00:00Z",
        "config": config,
        "rootfs": {
            "type": "layers",
            "diff_ids": layers.iter().map(|(_, digest)| format!("sha256:{digest}")).collect::<Vec<_>>(),
        },
    }))?;
    let path = out.join("config.json");
    fs::write(&path, text)?;
    let named = format!("{}.json", digest(&path)?);
    fs::rename(&path, out.join(&named))?;
    let files: Vec<&str> = layers.iter().map(|(file, _)| *file).collect();
    Ok(json!({"Config": named, "RepoTags": [name], "Layers": files}))
}
