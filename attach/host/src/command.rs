//! Runs commands of the host with a time limit.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum length of a command's stderr in an error. The end of the text is kept.
const STDERR_BYTES_MAX: usize = 2000;
/// Maximum length of a command's output. The longest output that is used is the description of a superblock.
const STDOUT_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of killed commands that have not ended because they wait inside the kernel for a device. Further ones
/// would only wait, too, and each uses memory and a pid.
const STUCK_MAX: usize = 16;

/// Commands that were killed and have not ended yet.
static STUCK: Mutex<Vec<Child>> = Mutex::new(Vec::new());

#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("cannot run {program}")]
    Start { program: String, source: io::Error },
    #[error("{command} failed ({status}): {message}")]
    Failed { command: String, status: ExitStatus, message: String },
    #[error("{command} timed out after {} s: {stderr}", .within.as_secs())]
    TimedOut { command: String, within: Duration, stderr: String },
    #[error(
        "{STUCK_MAX} killed commands still hang in the kernel of this host: no further command is started until one \
         of them ends"
    )]
    Stuck,
}

/// Runs a command and returns its output. An exit code that is not in `good` is an error.
pub fn run(command: &mut Command, within: Duration, good: &[i32]) -> Result<String, CommandError> {
    run_coded(command, within, good).map(|(_, output)| output)
}

/// Like [`run`], but also returns the exit code.
pub fn run_coded(command: &mut Command, within: Duration, good: &[i32]) -> Result<(i32, String), CommandError> {
    run_with_input(command, Stdio::null(), within, good)
}

/// Like [`run_coded`], with a standard input.
pub(crate) fn run_with_input(
    command: &mut Command,
    input: Stdio,
    within: Duration,
    good: &[i32],
) -> Result<(i32, String), CommandError> {
    if stuck() >= STUCK_MAX {
        return Err(CommandError::Stuck);
    }
    let name = format!("{command:?}");
    let program = command.get_program().to_string_lossy().into_owned();
    let start = |source| CommandError::Start { program: program.clone(), source };
    let mut out = tempfile::tempfile().map_err(start)?;
    let mut err = tempfile::tempfile().map_err(start)?;
    command.stdin(input).env("LC_ALL", "C").process_group(0);
    command.stdout(out.try_clone().map_err(start)?).stderr(err.try_clone().map_err(start)?);
    let mut child = command.spawn().map_err(start)?;
    let until = Instant::now() + within;
    let status = loop {
        if let Some(status) = child.try_wait().map_err(start)? {
            break status;
        }
        if Instant::now() >= until {
            // Do not wait for the end of the command: if it is blocked inside the kernel, it ends only when the device
            // answers.
            let _ = child.kill();
            STUCK.lock().push(child);
            return Err(CommandError::TimedOut { command: name, within, stderr: tail(&mut err) });
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    match status.code().filter(|code| good.contains(code)) {
        Some(code) => Ok((code, text(&mut out))),
        None => {
            // e2fsck reports its findings on stdout.
            let message = Some(tail(&mut err)).filter(|words| !words.is_empty()).unwrap_or_else(|| tail(&mut out));
            Err(CommandError::Failed { command: name, status, message })
        }
    }
}

/// Returns the number of killed commands that have not ended yet.
pub fn stuck() -> usize {
    let mut stuck = STUCK.lock();
    stuck.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
    stuck.len()
}

fn text(file: &mut File) -> String {
    let mut bytes = Vec::new();
    // Errors are ignored, because the text is only for error messages.
    let _ = file.rewind().and_then(|()| file.take(STDOUT_BYTES_MAX).read_to_end(&mut bytes));
    String::from_utf8_lossy_owned(bytes)
}

fn tail(file: &mut File) -> String {
    let text = text(file);
    let start = text.len().saturating_sub(STDERR_BYTES_MAX);
    let start = (start..=text.len()).find(|at| text.is_char_boundary(*at)).unwrap_or(text.len());
    text[start..].trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_failed_command_is_reported_with_stderr_and_a_slow_one_killed() {
        let error = run(Command::new("sh").args(["-c", "echo no such thing >&2; exit 3"]), LONG, &[0]);
        let error = error.unwrap_err().to_string();
        assert!(error.contains("no such thing") && error.contains('3'), "{error}");
        assert_eq!(run(Command::new("sh").args(["-c", "echo out; exit 1"]), LONG, &[0, 1]).unwrap(), "out\n");
        let error = run(Command::new("sleep").arg("1000"), Duration::ZERO, &[0]).unwrap_err().to_string();
        assert!(error.contains("timed out"), "{error}");
        let error = run(Command::new("no-such-tool").arg("1"), LONG, &[0]).unwrap_err().to_string();
        assert_eq!(error, "cannot run no-such-tool");
    }
}
