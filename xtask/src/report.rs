//! [`Report`]: runs the parts of a task so that no failure hides the next part, and lists them at the end.

use std::time::Instant;

use anyhow::{Result, ensure};

#[derive(Default)]
pub struct Report {
    lines: Vec<String>,
    failed: Vec<String>,
}

impl Report {
    /// Returns whether the part has passed.
    pub fn run(&mut self, title: &str, part: impl FnOnce() -> Result<()>) -> bool {
        let started = Instant::now();
        let outcome = part();
        let has_passed = outcome.is_ok();
        self.note(title, outcome);
        let verdict = if has_passed { "passed" } else { "FAILED" };
        self.lines.push(format!("{verdict:<7} {:>5} s  {title}", started.elapsed().as_secs()));
        has_passed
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
        assert!(!report.run("first", || bail!("broken")));
        assert!(report.run("second", || Ok(())));
        assert!(!report.run("third", || bail!("broken")));
        assert_eq!(report.finish().unwrap_err().to_string(), "failed: first; third");
    }
}
