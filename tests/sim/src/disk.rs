//! A disk in memory for the real storage code. The disk keeps an image of itself after each step, so a test
//! can crash it at every write boundary. A step is one system call that changes something: a write, an fsync,
//! a rename and so on. Steps can be made to fail.
//!
//! `skep_common::disk` uses this disk for paths below [`SimDisk::root`]. These paths begin with `/dev/null/`,
//! so code that bypasses the simulation fails.

mod file;
pub mod image;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use skep_common::disk::{Disk, simulate};

use image::{Image, Inode};

const ROOTS: &str = "/dev/null";
const EIO: i32 = 5;
const ENOSPC: i32 = 28;

static DISKS: Mutex<BTreeMap<PathBuf, Weak<SimDisk>>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// ENOSPC for every step except renames and removals, until [`SimDisk::heal`].
    Full,
    /// EIO for one step.
    Broken,
}

#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub failure: Failure,
    /// The number of steps that still succeed.
    pub after: usize,
    /// Only steps on paths that contain this text count and fail.
    pub path: &'static str,
}

pub struct SimDisk {
    root: PathBuf,
    state: Mutex<State>,
}

struct State {
    image: Image,
    /// The image before each step.
    history: Vec<Image>,
    fault: Option<Fault>,
    failed: Vec<PathBuf>,
    syncs: usize,
    open: BTreeSet<Inode>,
}

/// Whether a step fails on a full disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SpaceNeed {
    Needed,
    NotNeeded,
}

impl State {
    fn failure(&mut self, path: &Path, space: SpaceNeed) -> Option<io::Error> {
        let applies = |fault: &&mut Fault| path.to_string_lossy().contains(fault.path);
        let fault = self.fault.as_mut().filter(applies)?;
        if fault.after > 0 {
            fault.after -= 1;
            return None;
        }
        let code = match fault.failure {
            Failure::Full if space == SpaceNeed::NotNeeded => return None,
            Failure::Full => ENOSPC,
            Failure::Broken => {
                self.fault = None;
                EIO
            }
        };
        self.failed.push(path.to_path_buf());
        Some(io::Error::from_raw_os_error(code))
    }

    /// Begins a step. The caller changes the image afterwards.
    fn step(&mut self, path: &Path, space: SpaceNeed) -> io::Result<()> {
        self.history.push(self.image.clone());
        self.failure(path, space).map_or(Ok(()), Err)
    }

    /// A write that fails writes its first half.
    fn write(&mut self, path: &Path, inode: Inode, offset: usize, data: &[u8]) -> io::Result<()> {
        let outcome = self.step(path, SpaceNeed::Needed);
        let count = if outcome.is_ok() {
            data.len()
        } else {
            data.len() / 2
        };
        self.image.file_mut(inode)?.write(offset, &data[..count]);
        outcome
    }

    fn sync(&mut self, path: &Path, inode: Inode) -> io::Result<()> {
        let outcome = self.step(path, SpaceNeed::Needed);
        let file = self.image.file_mut(inode)?;
        match outcome {
            Ok(()) => file.sync(),
            Err(_) => file.fail_to_sync(),
        }
        outcome
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        for entry in self.image.entries(self.image.find(path)?) {
            self.remove(&path.join(entry))?;
        }
        let name = self.image.name(path)?;
        self.step(path, SpaceNeed::NotNeeded)?;
        self.image.change(vec![(name, None)]);
        Ok(())
    }
}

impl SimDisk {
    /// Mounts an image under a new root, until the disk is dropped.
    pub fn new(image: Image) -> Arc<SimDisk> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        simulate(|path| SimDisk::for_path(path).map(|disk| disk as Arc<dyn Disk>));
        let disk = Arc::new(SimDisk {
            root: Path::new(ROOTS).join(NEXT.fetch_add(1, Ordering::Relaxed).to_string()),
            state: Mutex::new(State {
                image,
                history: Vec::new(),
                fault: None,
                failed: Vec::new(),
                syncs: 0,
                open: BTreeSet::new(),
            }),
        });
        DISKS.lock().insert(disk.root.clone(), Arc::downgrade(&disk));
        disk
    }

    /// The simulated disk that holds a path. `None` for a path of the real file system.
    pub fn for_path(path: &Path) -> Option<Arc<SimDisk>> {
        let number = path.strip_prefix(ROOTS).ok()?.iter().next()?;
        DISKS.lock().get(&Path::new(ROOTS).join(number))?.upgrade()
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The number of steps so far, including the failed steps.
    pub fn steps(&self) -> usize {
        self.state.lock().history.len()
    }

    /// The number of fsyncs of open files so far.
    pub fn syncs(&self) -> usize {
        self.state.lock().syncs
    }

    /// The file system as it was after the given number of steps.
    pub fn image_after(&self, steps: usize) -> Image {
        let state = self.state.lock();
        state.history.get(steps).unwrap_or(&state.image).clone()
    }

    /// The file system as it is now.
    pub fn image(&self) -> Image {
        self.state.lock().image.clone()
    }

    pub fn fail(&self, fault: Fault) {
        self.state.lock().fault = Some(fault);
    }

    pub fn heal(&self) {
        self.state.lock().fault = None;
    }

    /// The paths of the steps that have failed, relative to the root.
    pub fn failed(&self) -> Vec<PathBuf> {
        self.state.lock().failed.clone()
    }

    /// Opens or creates a file, and locks it.
    ///
    /// # Errors
    /// `WouldBlock` if the file is open already.
    pub fn open(self: &Arc<Self>, path: &Path) -> io::Result<SimFile> {
        let path = self.inside(path)?;
        let mut state = self.state.lock();
        let inode = match state.image.find(path) {
            Ok(inode) => inode,
            Err(_) => {
                state.step(path, SpaceNeed::Needed)?;
                state.image.create_file(path)?
            }
        };
        if !state.open.insert(inode) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(SimFile {
            disk: self.clone(),
            path: path.to_path_buf(),
            inode,
        })
    }

    fn inside<'a>(&self, path: &'a Path) -> io::Result<&'a Path> {
        path.strip_prefix(&self.root)
            .map_err(|_| ErrorKind::CrossesDevices.into())
    }
}

impl Drop for SimDisk {
    fn drop(&mut self) {
        DISKS.lock().remove(&self.root);
    }
}

impl Disk for SimDisk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = self.state.lock();
        let cached = &state.image.file(state.image.find(self.inside(path)?)?)?.cached;
        let mut content = vec![0; cached.len];
        cached.read(0, &mut content);
        Ok(content)
    }

    fn size(&self, path: &Path) -> io::Result<u64> {
        let state = self.state.lock();
        let inode = state.image.find(self.inside(path)?)?;
        Ok(state.image.file(inode).map_or(0, |file| file.cached.len as u64))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.state.lock();
        let names = state.image.entries(state.image.find(self.inside(dir)?)?);
        Ok(names.iter().map(|name| dir.join(name)).collect())
    }

    fn create(&self, path: &Path, content: &[u8], durable: bool) -> io::Result<()> {
        let path = self.inside(path)?;
        let mut state = self.state.lock();
        state.step(path, SpaceNeed::Needed)?;
        let inode = state.image.create_file(path)?;
        state.write(path, inode, 0, content)?;
        if durable {
            state.sync(path, inode)?;
        }
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let path = self.inside(path)?;
        let mut state = self.state.lock();
        state.step(path, SpaceNeed::Needed)?;
        state.image.create_dir(path).map(drop)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = self.inside(from)?;
        let to = self.inside(to)?;
        let mut state = self.state.lock();
        let inode = state.image.find(from)?;
        if state
            .image
            .find(to)
            .is_ok_and(|old| !state.image.entries(old).is_empty())
        {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        let change = vec![
            (state.image.name(from)?, None),
            (state.image.name(to)?, Some(inode)),
        ];
        state.step(to, SpaceNeed::NotNeeded)?;
        state.image.change(change);
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let path = self.inside(path)?;
        let mut state = self.state.lock();
        state.image.file(state.image.find(path)?)?;
        state.remove(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.state.lock().remove(self.inside(path)?)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let path = self.inside(path)?;
        let mut state = self.state.lock();
        let dir = state.image.find(path)?;
        state.step(path, SpaceNeed::Needed)?;
        state.image.sync_dir(dir);
        Ok(())
    }
}

/// An open file, for a database. Offsets and lengths are in bytes.
pub struct SimFile {
    disk: Arc<SimDisk>,
    /// The path at the time when the file was opened.
    path: PathBuf,
    inode: Inode,
}

impl SimFile {
    pub fn size(&self) -> io::Result<u64> {
        Ok(self.disk.state.lock().image.file(self.inode)?.cached.len as u64)
    }

    pub fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let state = self.disk.state.lock();
        let cached = &state.image.file(self.inode)?.cached;
        if offset as usize + out.len() > cached.len {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        cached.read(offset as usize, out);
        Ok(())
    }

    pub fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        state.write(&self.path, self.inode, offset as usize, data)
    }

    pub fn set_size(&self, size: u64) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        state.step(&self.path, SpaceNeed::Needed)?;
        state.image.file_mut(self.inode)?.set_len(size as usize);
        Ok(())
    }

    pub fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        state.syncs += 1;
        state.sync(&self.path, self.inode)
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        self.disk.state.lock().open.remove(&self.inode);
    }
}

#[cfg(test)]
mod tests;
