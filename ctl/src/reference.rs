//! Generates the commands and options in `docs/reference/cli.md` from their definitions.

use std::collections::BTreeMap;

use clap::{Arg, Command, CommandFactory as _};
use holdfast_testkit_released::reference::{Table, check, wrap};

use crate::args::Arguments;

/// Commands and options that clap adds.
const AUTOMATIC: [&str; 2] = ["help", "version"];
/// Options that many commands have are described once: the name of each group, and the long names of its options.
const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Backup store",
        &[
            "store",
            "key-file",
            "read-only",
            "single-writer",
            "lock-days",
            "lock-mode",
            "max-upload-bps",
            "max-download-bps",
        ],
    ),
    ("Wrapping keys", &["wrapping-key", "kms-socket", "wrap-with-file"]),
    ("Servers of a pool", &["pki", "port", "api", "address", "http"]),
    ("TLS of a store", &["tls", "plain-http", "server-name"]),
    ("Authority file", &["ca-file"]),
];
/// A longer description of an argument is given once, and later commands link to it.
const REPEATED_WORDS_MAX: usize = 3;

/// The text so far.
#[derive(Default)]
struct Sections {
    commands: String,
    /// The table of each group, from the first command that has it.
    groups: BTreeMap<&'static str, String>,
    /// The anchor of the first command that has an argument, by the name and the meaning of that argument.
    first_anchors: BTreeMap<(String, String), String>,
}

#[test]
fn the_reference_describes_every_command() {
    let mut root = Arguments::command();
    root.build();
    let global: Vec<&Arg> = arguments(&root, &[]).collect();
    check("cli.md", "global options", &table("Option", &global));
    let mut overview = Table::new(&["Command", "Purpose"]);
    let mut sections = Sections::default();
    for command in subcommands(&root) {
        let name = command.get_bin_name().expect("a built command has its full name");
        let link = format!("[`{name}`](#{})", name.replace(' ', "-"));
        overview.row(&[&link, &command.get_about().map(ToString::to_string).unwrap_or_default()]);
        describe(command, 2, &global, &mut sections);
    }
    check("cli.md", "overview", overview.text());
    let groups = GROUPS.map(|(name, _)| format!("### {name}\n\n{}\n", sections.groups[name]));
    check("cli.md", "groups", &groups.concat());
    check("cli.md", "commands", &sections.commands);
}

/// Appends a section for a command, with sections for its subcommands.
fn describe(command: &Command, level: usize, global: &[&Arg], sections: &mut Sections) {
    let text = &mut sections.commands;
    let name = command.get_bin_name().expect("a built command has its full name");
    *text += &format!("{} {name}\n\n", "#".repeat(level));
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    *text += &format!("{}\n", wrap(&sentences(about.split("\n\n"))));
    if command.has_subcommands() {
        subcommands(command).for_each(|command| describe(command, level + 1, global, sections));
        return;
    }
    let usage = command.clone().render_usage().to_string();
    let mut own: Vec<&Arg> = arguments(command, global).filter(|argument| !is_only_a_name(argument)).collect();
    let has_json = own.extract_if(.., |argument| meaning(argument) == "Print JSON.").count() > 0;
    let options = if has_json { "[OPTIONS] [--json]" } else { "[OPTIONS]" };
    *text += &format!("```text\n{}\n```\n\n", usage.trim_start_matches("Usage: ").replace("[OPTIONS]", options));
    let mut links = Vec::new();
    for (name, options) in GROUPS {
        let is_member = |argument: &&Arg| argument.get_long().is_some_and(|long| options.contains(&long));
        let members: Vec<&Arg> = own.iter().copied().filter(is_member).collect();
        let description = table("Option", &members);
        // An option of the same name may mean something else here.
        if members.len() == options.len()
            && *sections.groups.entry(name).or_insert_with(|| description.clone()) == description
        {
            own.retain(|argument| !is_member(argument));
            links.push(format!("[{name}](#{})", name.to_lowercase().replace(' ', "-")));
        }
    }
    let anchor = name.replace(' ', "-");
    own.retain(|argument| {
        let meaning = meaning(argument);
        let is_short = meaning.split(' ').count() <= REPEATED_WORDS_MAX;
        let first_anchor = sections.first_anchors.entry((argument.to_string(), meaning)).or_insert(anchor.clone());
        let is_described_here = is_short || *first_anchor == anchor;
        if !is_described_here {
            let label = argument.get_long().map_or_else(|| argument.to_string(), |long| format!("--{long}"));
            links.push(format!("[`{label}`](#{first_anchor})"));
        }
        is_described_here
    });
    if !own.is_empty() {
        *text += &format!("{}\n", table("Argument", &own));
    }
    if !links.is_empty() {
        *text += &format!("Common arguments: {}.\n\n", links.join(", "));
    }
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && !AUTOMATIC.contains(&command.get_name()))
}

/// The visible arguments of a command, the positional ones first. Those of the whole program are left out.
fn arguments<'a>(command: &'a Command, global: &[&Arg]) -> impl Iterator<Item = &'a Arg> {
    let positional = command.get_positionals();
    let options = command.get_arguments().filter(|argument| !argument.is_positional());
    positional.chain(options).filter(|argument| {
        let id = argument.get_id();
        !argument.is_hide_set() && !AUTOMATIC.contains(&id.as_str()) && global.iter().all(|known| known.get_id() != id)
    })
}

/// Whether its help says no more than the usage, as "Name of the store" does.
fn is_only_a_name(argument: &Arg) -> bool {
    let meaning = meaning(argument);
    let object = meaning.strip_prefix("Name of the ").or(meaning.strip_prefix("Name or identifier of the "));
    argument.is_positional() && object.is_some_and(|object| !object.contains(' '))
}

fn table(title: &str, arguments: &[&Arg]) -> String {
    let mut table = Table::new(&[title, "Meaning"]);
    for argument in arguments {
        table.row(&[&format!("`{argument}`"), &meaning(argument)]);
    }
    table.text().to_owned()
}

/// The help of an argument with its default, its possible values and its environment variable.
fn meaning(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut parts: Vec<String> = help.split("\n\n").map(str::to_owned).collect();
    let code = |values: Vec<String>| values.iter().map(|value| format!("`{value}`")).collect::<Vec<_>>().join(", ");
    if argument.get_action().takes_values() {
        let possible = argument.get_possible_values();
        let possible: Vec<String> = possible.iter().map(|value| value.get_name().to_owned()).collect();
        if !possible.is_empty() {
            parts.push(format!("Values: {}", code(possible)));
        }
        let defaults = argument.get_default_values().iter().map(|value| value.to_string_lossy().into_owned());
        let defaults: Vec<String> = defaults.collect();
        if !defaults.is_empty() {
            parts.push(format!("Default: {}", code(defaults)));
        }
    }
    if let Some(variable) = argument.get_env() {
        parts.push(format!("Environment variable: `{}`", variable.display()));
    }
    sentences(parts.iter().map(String::as_str))
}

/// Joins paragraphs. The first one of a help text has no full stop.
fn sentences<'a>(paragraphs: impl Iterator<Item = &'a str>) -> String {
    paragraphs.map(|paragraph| paragraph.trim().trim_end_matches('.').to_owned() + ".").collect::<Vec<_>>().join(" ")
}
