//! [`Notes`]: names of volumes that outlive this process. They are not flushed: neither a freeze nor a device outlives
//! the kernel.

use std::path::PathBuf;
use std::{fs, io};

pub struct Notes(PathBuf);

impl Notes {
    pub fn open(directory: PathBuf) -> io::Result<Notes> {
        fs::create_dir_all(&directory).map(|()| Notes(directory))
    }

    pub fn names(&self) -> Vec<String> {
        fs::read_dir(&self.0)
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|file| file.file_name().into_string().ok())
            .collect()
    }

    pub fn add(&self, name: &str) -> Result<(), tonic::Status> {
        let failed = |error| tonic::Status::internal(format!("cannot write to {}: {error}", self.0.display()));
        fs::write(self.0.join(name), "").map_err(failed)
    }

    /// If this fails, the next plugin undoes what is undone already.
    pub fn remove(&self, name: &str) {
        _ = fs::remove_file(self.0.join(name));
    }
}
