//! Scripts of events with their expected output, in the format of `datadriven`.
//!
//! Each case is the directive `run`, with one event on each line of its input. To write the expected output anew, run
//! the test with `REWRITE=1` and review the difference.

/// Runs each script of the directory in a new world. `run_event` executes one line and returns its output.
///
/// # Panics
/// If the output of a case is not the expected one, or there is no script.
pub fn check<W>(directory: &str, new_world: fn() -> W, run_event: fn(&mut W, &str) -> String) {
    let mut script_count = 0;
    datadriven::walk(directory, |script| {
        script_count += 1;
        let mut world = new_world();
        script.run(|case| {
            assert_eq!(case.directive, "run");
            case.input.lines().map(|event| run_event(&mut world, event)).collect::<String>()
        });
    });
    assert!(script_count > 0, "{directory} has no scripts");
}
