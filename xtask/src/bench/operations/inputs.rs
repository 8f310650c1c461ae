//! Draws the inputs of one round from a seed. All nodes see their directory.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::iter::repeat_with;
use std::path::Path;

use anyhow::Result;
use fastrand::Rng;
use tempfile::TempDir;

pub struct Inputs {
    pub random: Rng,
    directory: TempDir,
    is_smoke: bool,
}

impl Inputs {
    pub fn new(seed: u64, is_smoke: bool) -> Result<Self> {
        Ok(Self {
            random: Rng::with_seed(seed),
            directory: tempfile::tempdir_in(skep_tests::target_dir().join("bench"))?,
            is_smoke,
        })
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns `count`, or a small part of it in a smoke run.
    pub fn scaled(&self, count: usize) -> usize {
        if self.is_smoke { count.div_ceil(200) } else { count }
    }

    pub fn word(&mut self, max_length: usize) -> String {
        let length = self.random.usize(1..=max_length);
        repeat_with(|| self.random.lowercase()).take(length).collect()
    }

    /// Writes lines of up to 200 characters.
    pub fn write_log(&mut self, name: &str, bytes: usize) -> Result<()> {
        let mut file = BufWriter::new(File::create(self.directory().join(name))?);
        let lines = Vec::from_iter((0..1000).map(|_| self.word(200)));
        let mut written = 0;
        while written < self.scaled(bytes) {
            let line = &lines[self.random.usize(..lines.len())];
            writeln!(file, "{line}")?;
            written += line.len() + 1;
        }
        Ok(file.flush()?)
    }

    /// Writes bytes that cannot be compressed.
    pub fn write_blob(&mut self, name: &str, bytes: usize) -> Result<()> {
        let mut content = vec![0; self.scaled(bytes)];
        self.random.fill(&mut content);
        Ok(fs::write(self.directory().join(name), content)?)
    }

    /// Writes files of up to 32 KiB, of which most are small, in directories of about 100 files.
    pub fn write_tree(&mut self, name: &str, files: usize) -> Result<()> {
        let files = self.scaled(files);
        for number in 0..files {
            let parent = self.random.usize(..files.div_ceil(100));
            let parent = self.directory().join(format!("{name}/{}/{parent}", parent % 10));
            fs::create_dir_all(&parent)?;
            let limit = 1 << self.random.u32(9..=15);
            let mut content = vec![0; self.random.usize(..limit)];
            let half = content.len() / 2;
            self.random.fill(&mut content[..half]);
            fs::write(parent.join(format!("{}-{number}", self.word(20))), content)?;
        }
        Ok(())
    }
}
