//! [`Notes`]: small files for the next agent, one for each device. They are not flushed: no device outlives the kernel.

use std::fs;
use std::io;
use std::path::PathBuf;

use serde::Serialize;

#[derive(Clone)]
pub(crate) struct Notes {
    pub directory: PathBuf,
    /// Of the names of the files, with its dot.
    pub suffix: &'static str,
}

impl Notes {
    /// What is needed to continue to serve nbd devices, which have no keeper. A note is written before its device is
    /// created, and again when replicas move.
    pub fn of_nbd(directory: PathBuf) -> Notes {
        Notes { directory, suffix: ".nbd" }
    }

    pub fn write(&self, name: &str, note: &impl Serialize) -> io::Result<()> {
        // The agent may be killed while it replaces a note.
        let beside = self.path(name).with_added_extension("new");
        fs::write(&beside, serde_json::to_vec(note)?)?;
        fs::rename(beside, self.path(name))
    }

    pub fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.path(name))
    }

    /// If this fails, the file is removed or replaced later.
    pub fn remove(&self, name: &str) {
        let _ = fs::remove_file(self.path(name));
    }

    pub fn names(&self) -> io::Result<Vec<String>> {
        let name = |entry: fs::DirEntry| Some(entry.file_name().to_str()?.strip_suffix(self.suffix)?.to_owned());
        Ok(fs::read_dir(&self.directory)?.flatten().filter_map(name).collect())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}{}", self.suffix))
    }
}
