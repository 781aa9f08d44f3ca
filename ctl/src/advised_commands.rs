//! Checks the commands in messages against the definition of the command line.

use std::fs;
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use clap::error::ErrorKind;

use crate::args::Arguments;

/// The code that words the advice for reasons. Its commands must have all their arguments.
const ADVICE: [&str; 6] = [
    "base/reasons/src",
    "console/views/src",
    "csi-driver/src",
    "operator/src",
    "storage-node/metadata/src",
    "storage-node/node/src",
];
/// Other messages may name a command without its arguments.
const MESSAGES: [&str; 4] = ["attach", "backup", "ctl/src", "services"];
/// This file, and one whose texts describe commands.
const EXCLUDED: [&str; 2] = [file!(), "operator/src/conditions/page.rs"];

fn source_files(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().flat_map(|entry| source_files(&entry.unwrap().path())).collect();
    }
    let is_source = path.extension().is_some_and(|extension| extension == "rs");
    Vec::from_iter((is_source && !EXCLUDED.iter().any(|file| path.ends_with(file))).then(|| path.to_owned()))
}

/// The commands after a backtick or a colon, outside comments.
fn commands(source: &str) -> Vec<String> {
    let lines: Vec<&str> = source.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
    let text = lines.join("\n").replace("\\\n", "").replace("kubectl holdfast ", "holdfast ");
    let starts = text.match_indices("holdfast ").map(|(start, _)| start);
    let starts = starts.filter(|start| text[..*start].ends_with('`') || text[..*start].ends_with(": "));
    starts.map(|start| text[start..].split(['`', ';', ',', '"', '\\']).next().unwrap().to_owned()).collect()
}

/// The plugin for kubectl has commands of its own.
fn is_of_plugin(command: &str) -> bool {
    include_str!("kubectl-holdfast").contains(&format!("usage: kubectl {command} "))
}

fn is_valid(command: &str, needs_arguments: bool) -> bool {
    // The values of placeholders are not known, so no value is judged.
    let words = command.split_whitespace().map(|word| if word.starts_with('{') { "1" } else { word });
    let Err(error) = Arguments::command().try_get_matches_from(words) else { return true };
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::ValueValidation => true,
        ErrorKind::MissingRequiredArgument | ErrorKind::InvalidValue => !needs_arguments,
        ErrorKind::InvalidSubcommand => command.starts_with("holdfast {") || is_of_plugin(command),
        _ => false,
    }
}

#[test]
fn every_command_in_a_message_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut faults = Vec::new();
    for directory in ADVICE.iter().chain(&MESSAGES) {
        let files = source_files(&root.join(directory));
        assert!(!files.is_empty(), "{directory} must exist");
        for file in files {
            let mut commands = commands(&fs::read_to_string(&file).unwrap());
            commands.retain(|command| !is_valid(command, ADVICE.contains(directory)));
            faults.extend(commands.iter().map(|command| format!("{}: {command}", file.display())));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn commands_are_found_across_lines_and_judged() {
    let source =
        "// `holdfast no`\n\"see: holdfast explain; `kubectl holdfast node \\\n add {name}`, `holdfast node add`\"";
    let verdicts: Vec<_> = commands(source).iter().map(|it| [is_valid(it, false), is_valid(it, true)]).collect();
    assert_eq!(verdicts, [[false, false], [true, true], [true, false]]);
}
