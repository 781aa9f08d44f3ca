//! Reads the stage `base` of the Dockerfile, so that an image that is built without docker has the same contents.

use anyhow::{Context, Result, bail, ensure};

#[derive(Debug, PartialEq, Eq)]
pub struct Base {
    /// The release of Debian.
    pub suite: String,
    /// Shell commands that run in the root file system.
    pub run: Vec<String>,
    /// The user, or `USER:GROUP`.
    pub user: String,
    pub command: Vec<String>,
}

/// # Errors
/// If the stage has an instruction that cannot be carried out without docker.
pub fn parse(dockerfile: &str) -> Result<Base> {
    let mut instructions = instructions(dockerfile).into_iter();
    let from = instructions.next().unwrap_or_default();
    let suite = from.strip_circumfix("FROM debian:", "-slim AS base");
    let suite = suite.with_context(|| format!("the first stage is not FROM debian:SUITE-slim AS base, but {from}"))?;
    let mut base = Base { suite: suite.to_owned(), run: Vec::new(), user: String::new(), command: Vec::new() };
    for instruction in instructions {
        let (name, value) = instruction.split_once(' ').unwrap_or((&instruction, ""));
        match name {
            "FROM" => break,
            "RUN" => base.run.push(value.to_owned()),
            "USER" => value.clone_into(&mut base.user),
            "CMD" => base.command = serde_json::from_str(value).with_context(|| instruction.clone())?,
            other => bail!("the stage base has the instruction {other}, which cargo xtask dist cannot carry out"),
        }
    }
    ensure!(!base.user.is_empty(), "the stage base has no USER");
    Ok(base)
}

/// The instructions, each on one line, without comments.
fn instructions(dockerfile: &str) -> Vec<String> {
    let lines = dockerfile.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut instructions = vec![String::new()];
    for line in lines {
        let part = line.strip_suffix('\\');
        let current = instructions.last_mut().expect("there is always one");
        current.push_str(part.unwrap_or(line));
        if part.is_none() {
            instructions.push(String::new());
        }
    }
    instructions.retain(|instruction| !instruction.is_empty());
    instructions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dockerfile_of_the_project_can_be_carried_out() {
        let base = parse(include_str!("../../../Dockerfile")).unwrap();
        assert!(base.run.iter().any(|command| command.contains("e2fsprogs") && command.contains("xfsprogs")));
        assert_eq!(base.command[0], "holdfast");
    }

    #[test]
    fn instructions_can_span_lines() {
        let file = "# a\nFROM debian:trixie-slim AS base\nRUN one \\\n  # b\n  && two\nUSER 1:2\n\nFROM base AS next\nCOPY a b\n";
        let expected =
            Base { suite: "trixie".into(), run: vec!["one && two".into()], user: "1:2".into(), command: vec![] };
        assert_eq!(parse(file).unwrap(), expected);
    }

    #[test]
    fn an_instruction_that_needs_docker_is_refused() {
        let error = parse("FROM debian:trixie-slim AS base\nCOPY a b\nUSER 1\n").unwrap_err();
        assert!(error.to_string().contains("COPY"), "{error}");
        assert!(parse("FROM alpine AS base\nUSER 1\n").is_err());
    }
}
