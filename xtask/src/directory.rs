//! The working directories of tasks.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

/// What an earlier run has left there is removed.
pub fn create_empty_directory(directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory).with_context(|| directory.display().to_string())?;
    }
    fs::create_dir_all(directory).with_context(|| directory.display().to_string())
}
