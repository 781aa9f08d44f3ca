//! `cargo xtask publish`: pushes the images and the chart of the last `cargo xtask dist` to a registry.
//!
//! The chart is pushed last, and a version that has one is never pushed again. So an interrupted run can be repeated.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum as _;

use super::{CHECKSUMS, VERSION, directory_of_files, image, packages, verify_checksums};
use crate::architecture::Architecture;
use crate::directory::create_empty_directory;
use crate::offline::path_with_programs;
use crate::run::Step;
use crate::tasks::tools::{self, utf8};
use crate::workspace::Workspace;

/// The line of the chart's values that names the image.
const DEFAULT_REPOSITORY: &str = "\n  repository: holdfast\n";
/// What a registry answers for a tag or a repository that it does not have.
const NOT_FOUND_CODES: [&str; 2] = ["MANIFEST_UNKNOWN", "NAME_UNKNOWN"];

#[derive(clap::Args)]
pub struct Arguments {
    /// The registry, with the path below which the repositories `holdfast` and `charts/holdfast` are
    #[arg(value_name = "HOST[/PATH]", value_parser = parse_registry)]
    registry: String,
    /// Use HTTP without TLS
    #[arg(long)]
    plain_http: bool,
}

struct Publisher<'a> {
    workspace: &'a Workspace,
    arguments: &'a Arguments,
    files: PathBuf,
}

pub fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    let files = directory_of_files(workspace);
    ensure!(files.join(CHECKSUMS).exists(), "{} has no release: run cargo xtask dist first", files.display());
    verify_checksums(workspace, &files)?;
    tools::provide_go_tool(workspace, &tools::CRANE)?;
    let publisher = Publisher { workspace, arguments, files };
    let registry = &arguments.registry;
    ensure!(
        !publisher.has_tag(&format!("{registry}/charts/holdfast:{VERSION}"))?,
        "{registry} has the version {VERSION} already: raise the version in Cargo.toml and in Chart.yaml"
    );
    let repository = format!("{registry}/holdfast");
    publisher.push_images(&repository)?;
    publisher.push_chart(&repository)?;
    println!("oci://{registry}/charts/holdfast");
    Ok(())
}

impl Publisher<'_> {
    fn has_tag(&self, reference: &str) -> Result<bool> {
        let answer = self.crane("ask the registry", &["manifest", reference]).output_or_errors()?;
        let Err(errors) = answer else { return Ok(true) };
        ensure!(NOT_FOUND_CODES.iter().any(|code| errors.contains(code)), "cannot read {reference}: {}", errors.trim());
        Ok(false)
    }

    /// Each architecture gets a tag, and the tag of the version is an index of those.
    fn push_images(&self, repository: &str) -> Result<()> {
        let index = format!("{repository}:{VERSION}");
        let mut manifests = Vec::new();
        for architecture in Architecture::value_variants() {
            let archive = self.files.join(image::file_name(*architecture));
            if archive.exists() {
                let tag = format!("{index}-{}", architecture.name());
                self.crane(&format!("push {tag}"), &["push", utf8(&archive)?, &tag]).run()?;
                manifests.push(format!("--manifest={tag}"));
            }
        }
        let mut arguments = vec!["index", "append", "--docker-empty-base", "--tag", &index];
        arguments.extend(manifests.iter().map(String::as_str));
        self.crane(&format!("push {index}"), &arguments).run()
    }

    /// The pushed chart names the pushed image, so that an installation needs no value.
    fn push_chart(&self, repository: &str) -> Result<()> {
        let scratch = self.workspace.target.join("dist-chart");
        create_empty_directory(&scratch)?;
        let name = packages::chart_name();
        let packed = self.files.join(&name);
        self.step("unpack the chart", "tar", &["--extract", "--file", utf8(&packed)?]).directory(&scratch).run()?;
        set_repository(&scratch.join("holdfast/values.yaml"), repository)?;
        self.step("package the chart", "helm", &["package", "holdfast"]).directory(&scratch).run()?;
        let destination = format!("oci://{}/charts", self.arguments.registry);
        let mut arguments = vec!["push", &name, &destination];
        arguments.extend(self.arguments.plain_http.then_some("--plain-http"));
        self.step("push the chart", "helm", &arguments).directory(&scratch).run()?;
        fs::remove_dir_all(&scratch).with_context(|| scratch.display().to_string())
    }

    fn crane(&self, title: &str, arguments: &[&str]) -> Step {
        let mut arguments = arguments.to_vec();
        arguments.extend(self.arguments.plain_http.then_some("--insecure"));
        self.step(title, "crane", &arguments)
    }

    fn step(&self, title: &str, program: &str, arguments: &[&str]) -> Step {
        let path = path_with_programs(self.workspace);
        Step::program(self.workspace, title, program, arguments).env("PATH", path).stdout_to_stderr()
    }
}

fn set_repository(values: &Path, repository: &str) -> Result<()> {
    let text = fs::read_to_string(values).with_context(|| values.display().to_string())?;
    ensure!(text.matches(DEFAULT_REPOSITORY).count() == 1, "the chart must name the repository holdfast once");
    let text = text.replace(DEFAULT_REPOSITORY, &format!("\n  repository: {repository}\n"));
    fs::write(values, text).with_context(|| values.display().to_string())
}

/// Names of repositories are in lower case, while that of their owner need not be.
fn parse_registry(text: &str) -> Result<String> {
    let registry = text.trim().trim_start_matches("oci://").trim_end_matches('/').to_lowercase();
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "./:_-".contains(letter);
    let host = registry.split('/').next().unwrap_or_default();
    // Tools take a first part without a dot or a port for a user of a public registry.
    let is_host = host.contains(['.', ':']) && !host.ends_with(':') && host.starts_with(char::is_alphanumeric);
    ensure!(is_host && registry.chars().all(is_allowed), "it must be a host name with a dot or a port, and a path");
    Ok(registry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_is_accepted_in_other_spellings_but_not_without_its_host() {
        assert_eq!(parse_registry(" oci://Registry.example/Team/ ").unwrap(), "registry.example/team");
        assert_eq!(parse_registry("localhost:5000").unwrap(), "localhost:5000");
        for text in ["", "team", "team/a.b", "https://registry.example", "registry.example/a b"] {
            assert!(parse_registry(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_values_of_the_chart_get_the_repository() {
        let values = tempfile::NamedTempFile::new().unwrap();
        fs::write(values.path(), include_str!("../../../charts/holdfast/values.yaml")).unwrap();
        set_repository(values.path(), "localhost:5000/holdfast").unwrap();
        let values: serde_json::Value = serde_saphyr::from_str(&fs::read_to_string(values.path()).unwrap()).unwrap();
        assert_eq!(values["image"]["repository"], "localhost:5000/holdfast");
    }
}
