//! `cargo xtask book`: builds the manual as a site with a search, with mdBook.
//!
//! The pages keep their paths, so the same links work in the repository and in the book. Each row of a table in the index is a
//! part of the book.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::checks::links::{is_external, links};
use crate::directory::create_empty_directory;
use crate::run::{self, Step};
use crate::tasks::tools;
use crate::workspace::Workspace;

const FRONT_PAGE: &str = "README.md";
const INDEX: &str = "docs/README.md";
/// It is compiled if conda-forge is not available.
const MDBOOK_VERSION: &str = "0.5.2";

/// All paths are relative to this directory.
struct Sources(PathBuf);

pub fn run(workspace: &Workspace) -> Result<()> {
    let is_installed = run::is_in(&run::path_with_tools(workspace), "mdbook");
    if !is_installed && !tools::install_from_conda_forge(workspace, "mdbook", "mdbook")? {
        tools::compile(workspace, "mdbook", MDBOOK_VERSION, &["--no-default-features", "--features", "search"])?;
    }
    let sources = Sources(workspace.root.canonicalize()?);
    let files = sources.reachable_files()?;
    for page in workspace.files(&workspace.root.join("docs"), "md")? {
        ensure!(
            files.contains(page.strip_prefix(&workspace.root)?),
            "no link leads to {}: add it to {INDEX}",
            page.display()
        );
    }
    let directory = workspace.target.join("manual");
    create_empty_directory(&directory)?;
    for file in &files {
        let copy = directory.join("src").join(file);
        fs::create_dir_all(copy.parent().expect("it is in the directory"))?;
        fs::copy(sources.0.join(file), copy).with_context(|| file.display().to_string())?;
    }
    fs::write(directory.join("src/SUMMARY.md"), sources.summary(files)?)?;
    fs::copy(sources.0.join("docs/book.toml"), directory.join("book.toml"))?;
    Step::program(workspace, "build the manual", "mdbook", &["build"]).directory(&directory).run()?;
    println!("{}", directory.join("book/index.html").display());
    Ok(())
}

impl Sources {
    fn read(&self, page: &Path) -> Result<String> {
        fs::read_to_string(self.0.join(page)).with_context(|| page.display().to_string())
    }

    /// The files to which this text of a page links.
    fn linked_files(&self, page: &Path, text: &str) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for (_, target) in links(text).into_iter().filter(|(_, target)| !is_external(target)) {
            let path = self.0.join(page).with_file_name(target.split_once('#').map_or(target, |(file, _)| file));
            if path.is_file() {
                files.push(path.canonicalize()?.strip_prefix(&self.0)?.to_owned());
            }
        }
        Ok(files)
    }

    fn reachable_files(&self) -> Result<BTreeSet<PathBuf>> {
        let mut files = BTreeSet::new();
        let mut unvisited = VecDeque::from([PathBuf::from(FRONT_PAGE)]);
        while let Some(file) = unvisited.pop_front() {
            if files.insert(file.clone()) && is_page(&file) {
                unvisited.extend(self.linked_files(&file, &self.read(&file)?)?);
            }
        }
        Ok(files)
    }

    /// The table of contents. The pages beside a README.md are listed below it.
    fn summary(&self, mut unlisted: BTreeSet<PathBuf>) -> Result<String> {
        unlisted.retain(|file| is_page(file) && file != Path::new(FRONT_PAGE) && file != Path::new(INDEX));
        let mut summary = format!("[Holdfast]({FRONT_PAGE})\n[Pages by task]({INDEX})\n");
        for row in self.read(Path::new(INDEX))?.lines() {
            let pages = self.linked_files(Path::new(INDEX), row)?;
            let Some(title) = row.split('|').nth(1).filter(|_| !pages.is_empty()) else { continue };
            summary += &format!("\n# {}\n\n", title.trim());
            for page in pages {
                ensure!(unlisted.remove(&page), "{INDEX} lists {} twice", page.display());
                summary += &self.entry("", &page)?;
                for child in unlisted.extract_if(.., |other| other.with_file_name("README.md") == page) {
                    summary += &self.entry("  ", &child)?;
                }
            }
        }
        summary += "\n# Further pages\n\n";
        for page in &unlisted {
            summary += &self.entry("", page)?;
        }
        Ok(summary)
    }

    fn entry(&self, indentation: &str, page: &Path) -> Result<String> {
        let text = self.read(page)?;
        let title = text
            .lines()
            .find_map(|line| line.strip_prefix("# "))
            .with_context(|| format!("{} has no title", page.display()))?;
        Ok(format!("{indentation}- [{title}]({})\n", page.display()))
    }
}

fn is_page(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "md")
}
