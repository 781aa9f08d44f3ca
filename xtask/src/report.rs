//! [`Report`]: runs the parts of a task so that no failure hides the next part, and lists them at the end.

use std::time::Instant;

use anyhow::{Result, ensure};

use crate::run::skip_count;

#[derive(Default)]
pub struct Report {
    lines: Vec<String>,
    failed: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    /// Nothing has failed, but this host could not run all of it.
    Skipped,
    Failed,
}

impl Report {
    pub fn run(&mut self, title: &str, part: impl FnOnce() -> Result<()>) -> Verdict {
        let started = Instant::now();
        let skips_before = skip_count();
        let outcome = part();
        let (verdict, word) = match outcome {
            Err(_) => (Verdict::Failed, "FAILED"),
            Ok(()) if skip_count() > skips_before => (Verdict::Skipped, "skipped"),
            Ok(()) => (Verdict::Passed, "passed"),
        };
        self.note(title, outcome);
        self.lines.push(format!("{word:<7} {:>5} s  {title}", started.elapsed().as_secs()));
        verdict
    }

    /// Takes the outcome of a part that needs no line in the list.
    pub fn note(&mut self, title: &str, outcome: Result<()>) {
        if let Err(error) = outcome {
            eprintln!("error: {error:#}");
            self.failed.push(title.to_owned());
        }
    }

    pub fn leave_out(&mut self, title: &str) {
        self.lines.push(format!("{:<16} {title}", "not run"));
    }

    /// Prints the list, and fails if a part has failed.
    pub fn finish(self) -> Result<()> {
        for line in self.lines {
            eprintln!("{line}");
        }
        ensure!(self.failed.is_empty(), "failed: {}", self.failed.join("; "));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_failed_part_fails_the_task_and_hides_no_later_one() {
        let mut report = Report::default();
        assert_eq!(report.run("first", || bail!("broken")), Verdict::Failed);
        assert_eq!(report.run("second", || Ok(())), Verdict::Passed);
        assert_eq!(report.run("third", || bail!("broken")), Verdict::Failed);
        assert_eq!(report.finish().unwrap_err().to_string(), "failed: first; third");
    }
}
