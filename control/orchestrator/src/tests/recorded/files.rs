//! Reads and creates the recordings in `tests/baseline/apply/`. To create one, the test program runs itself,
//! and the child process appends its steps to a temporary file.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::{env, thread};

use prost::Message;

use super::step::Recording;

const RECORD_VAR: &str = "SKEP_RECORD";
/// The path of the child process's file.
const STEPS_VAR: &str = "SKEP_RECORD_STEPS";
const BUFFER_SIZE: usize = 1 << 16;
const QUALITY: u32 = 9;
/// Brotli's largest window. Snapshots mostly repeat earlier ones.
const WINDOW_BITS: u32 = 24;

fn path(level: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../tests/baseline/apply/level-{level}.br"))
}

pub fn read(level: u32) -> Option<Recording> {
    let file = match File::open(path(level)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        file => file.unwrap(),
    };
    let mut bytes = Vec::new();
    brotli::Decompressor::new(file, BUFFER_SIZE)
        .read_to_end(&mut bytes)
        .unwrap();
    Some(Recording::decode(&bytes[..]).unwrap())
}

pub fn should_record() -> bool {
    env::var_os(RECORD_VAR).is_some()
}

/// Records the other tests, and stores the recording unless `check` panics. Never replaces a recording.
pub fn create(level: u32, check: impl Fn(&Recording)) {
    let path = path(level);
    assert!(
        !path.exists(),
        "level {level} is recorded already, and its results must not change"
    );
    let bytes = run_other_tests();
    check(&Recording::decode(&bytes[..]).unwrap());
    let mut compressor = brotli::CompressorWriter::new(Vec::new(), BUFFER_SIZE, QUALITY, WINDOW_BITS);
    compressor.write_all(&bytes).unwrap();
    File::create_new(path)
        .unwrap()
        .write_all(&compressor.into_inner())
        .unwrap();
}

/// Returns the encoded steps. The tests run one at a time, so that the same steps are picked in each run.
fn run_other_tests() -> Vec<u8> {
    let path = env::temp_dir().join(format!("skep-steps-{}", process::id()));
    File::create_new(&path).unwrap();
    let status = Command::new(env::current_exe().unwrap())
        .args([
            "--quiet",
            "--test-threads=1",
            "--skip=tests::recorded::",
            "--skip=scalability",
        ])
        .env(STEPS_VAR, &path)
        .status();
    let bytes = fs::read(&path).unwrap();
    fs::remove_file(path).unwrap();
    assert!(status.unwrap().success(), "the other tests must pass");
    bytes
}

/// Opens the file for the steps, if this is the child process.
pub fn open_steps() -> Option<Box<dyn Write + Send>> {
    let path = env::var_os(STEPS_VAR)?;
    Some(Box::new(File::options().append(true).open(path).unwrap()))
}

/// The test runner names each thread after its test.
pub fn current_test() -> String {
    thread::current().name().unwrap().to_string()
}
