//! What `--json` prints has the paths and the types that released programs printed for the same commands.
//!
//! The commands are in the scripts beside this file. `DIR` is a directory, `BACKUP` the last backup that was printed, and
//! `second` at the beginning of a command sends it to a second cluster. A line begins with what is done:
//!
//! - `run`: the output is not compared.
//! - `change`: it runs once, so a value that the storage nodes have not reported yet may be null.
//! - `query`: it is repeated until it has all values.
//! - `until TEXT`: it is repeated until it prints the text, and is not compared.

use std::env;

use anyhow::{Context, Result, bail, ensure};
use holdfast_testkit_cluster::{Cluster, wait_for};
use holdfast_testkit_released::{JsonShape, Names, lists, write_if_requested};
use serde_json::Value;

use crate::harness::{HOLDFAST, temporary_directory};

/// Names the released program, when the lists of a release are written.
const PROGRAM: &str = "HOLDFAST_RELEASED_PROGRAM";

struct Sites {
    first: Cluster,
    second: Option<Cluster>,
    last_backup: String,
}

impl Sites {
    fn start(options: &[&str]) -> Result<Sites> {
        let directory = temporary_directory();
        let path = |name: &str| &*directory.path().join(name).display().to_string().leak();
        let environment = [("HOLDFAST_BACKUP_STORE", path("store")), ("HOLDFAST_BACKUP_KEY_FILE", path("key"))];
        let program = env::var(PROGRAM).unwrap_or_else(|_| HOLDFAST.to_owned());
        let first = Cluster::start_in(directory, program, &[options, &["--sparse"]].concat(), &environment)?;
        Ok(Sites { first, second: None, last_backup: String::new() })
    }

    fn run(&mut self, command: &str) -> Result<String> {
        let directory = self.first.dir().to_string_lossy();
        let expand = |word: &str| word.replace("BACKUP", &self.last_backup).replace("DIR", &directory);
        let words: Vec<String> = command.split(' ').map(expand).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let ["second", arguments @ ..] = &words[..] else { return self.first.run(&words) };
        if self.second.is_none() {
            let options = ["--nodes=1", "--disk-size=1Gi", "--sparse"];
            self.second =
                Some(Cluster::start_in(temporary_directory(), &self.first.program, &options, &self.first.environment)?);
        }
        self.second.as_ref().expect("it was started above").run(arguments)
    }

    fn shape(&mut self, command: &str) -> Result<JsonShape> {
        let output: Value =
            serde_json::from_str(&self.run(&format!("{command} --json"))?).context(command.to_owned())?;
        if let Some(backup) = output["backup"].as_str() {
            backup.clone_into(&mut self.last_backup);
        }
        Ok(JsonShape::of(command, &output))
    }
}

fn check(kind: &str, options: &[&str], script: &str) -> Result<()> {
    let released = Names::parse(&lists(kind).iter().map(|(_, names)| names.text()).collect::<String>());
    let mut sites = Sites::start(options)?;
    let mut printed = String::new();
    let mut compared = Vec::new();
    for (action, command) in script.lines().filter_map(|line| line.split_once(' ')) {
        let mut compare = |violations: fn(&JsonShape, &Names) -> Vec<String>| {
            let shape = sites.shape(command)?;
            let violations = violations(&shape, &released);
            ensure!(violations.is_empty(), "released JSON must stay as it is:\n{}", violations.join("\n"));
            compared.push(command);
            Ok(shape.names.text())
        };
        match action {
            "#" => {}
            "run" => drop(sites.run(command)?),
            "change" => printed += &compare(JsonShape::violations_of_present_values)?,
            "query" => printed += &wait_for(command, || compare(JsonShape::violations))?,
            "until" => {
                let (text, command) = command.split_once(' ').context("`until` must have a text and a command")?;
                wait_for(command, || {
                    let output = sites.run(command)?;
                    ensure!(output.contains(text), "{output}");
                    Ok(())
                })?;
            }
            _ => bail!("{action} is no action of a script"),
        }
    }
    if !write_if_requested(kind, &Names::parse(&printed)) {
        ensure!(released != Names::default(), "no release has a list {kind}.txt");
        for command in released.iter().filter_map(|(name, _)| name.strip_suffix(" $")) {
            ensure!(compared.contains(&command), "the script must keep the released command: {command}");
        }
    }
    Ok(())
}

#[test]
fn of_nodes_and_volumes() -> Result<()> {
    check("json-volumes", &["--disk-size=1Gi"], include_str!("released_json/volumes.txt"))
}

#[test]
fn of_backups_and_mirrors() -> Result<()> {
    check("json-backups", &["--nodes=1", "--disk-size=1Gi"], include_str!("released_json/backups.txt"))
}

#[test]
fn of_shares_keyspaces_buckets_and_tables() -> Result<()> {
    check(
        "json-services",
        &["--nodes=1", "--disk-size=16Gi", "--serve=etcd,s3,tables"],
        include_str!("released_json/services.txt"),
    )
}
