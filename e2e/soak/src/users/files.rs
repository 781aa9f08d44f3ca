//! [`Files`]: items as files, each of which is replaced as a careful program does it.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};

use anyhow::{Context, Error, Result};

use super::direct_io;
use crate::command;
use crate::home::Home;
use crate::status::Operation;
use crate::store::{ITEM_BYTES, Store};

pub struct Files {
    home: Home,
    file_system: FileSystem,
    directory: String,
}

pub struct FileSystem {
    pub volume: &'static str,
    /// The options of `attach` before the directory.
    pub mount_options: &'static str,
    /// The command that checks its device and changes nothing; `None` if the device is not on this host.
    pub check: Option<&'static str>,
}

impl Files {
    pub fn open(home: &Home, file_system: FileSystem) -> Result<Box<dyn Store>> {
        let files = Files { home: home.clone(), directory: home.path(file_system.volume), file_system };
        files.mount()?;
        Ok(Box::new(files))
    }

    fn mount(&self) -> Result<()> {
        let FileSystem { volume, mount_options, .. } = self.file_system;
        self.home.holdfast(&format!("attach {volume} {mount_options} {}", self.directory)).map(drop)
    }

    fn path(&self, item: u64) -> String {
        format!("{}/{item}", self.directory)
    }

    fn sync_directory(&self) -> Result<()> {
        File::open(&self.directory)?.sync_all().context("sync the directory")
    }
}

impl Store for Files {
    fn write(&mut self, item: u64, data: &[u8]) -> Result<()> {
        let new_path = self.path(item) + ".new";
        let mut file = File::create_new(&new_path).context("create the file")?;
        file.write_all(data).context("write the file")?;
        file.sync_all().context("sync the file")?;
        fs::rename(new_path, self.path(item)).context("rename the file")?;
        self.sync_directory()
    }

    fn read(&mut self, item: u64) -> Result<Vec<u8>> {
        match direct_io::read(&self.path(item), 0) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(vec![0; ITEM_BYTES]),
            outcome => Ok(outcome?),
        }
    }

    fn delete(&mut self, item: u64) -> Result<()> {
        if fs::exists(self.path(item))? {
            fs::remove_file(self.path(item))?;
        }
        self.sync_directory()
    }

    fn audit(&mut self) -> Result<Vec<u8>> {
        let FileSystem { volume, check, .. } = self.file_system;
        if let Some(check) = check {
            command::run(&format!("fstrim {}", self.directory))?;
            self.home.holdfast(&format!("detach {volume}"))?;
            let device = self.home.holdfast(&format!("attach {volume} --device"))?;
            command::run(&format!("{check} {device}"))?;
        } else {
            self.home.holdfast(&format!("detach {volume}"))?;
        }
        self.mount()?;
        self.read_all()
    }

    /// A file system waits, for space as for a quorum.
    fn may_refuse(&self, _: Operation, _: &Error) -> bool {
        false
    }
}
