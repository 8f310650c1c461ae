//! Runs a suite's tests with their prerequisites, and decides when a test needs a new fixture.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::list::{self, Test};

/// Builds a fixture for the test with the given name.
pub type Build<F> = Box<dyn Fn(&str) -> Result<F> + Send>;

/// Owns a suite's fixture.
///
/// Each fixture sees its tests in the order of the list, and no test after one that failed.
pub struct Runner<F> {
    tests: Vec<Test<F>>,
    build: Build<F>,
    /// Whether each test gets a new fixture.
    is_alone: bool,
    fixture: Option<F>,
    /// The indexes of the tests that have passed on `fixture`, in ascending order.
    passed: Vec<usize>,
    /// The indexes of the tests that have failed on any fixture.
    failed: Vec<usize>,
    /// A build can take minutes to fail, so a failed build is not repeated.
    has_build_failed: bool,
}

impl<F> Runner<F> {
    pub fn new(tests: &[Test<F>], build: Build<F>, is_alone: bool) -> Self {
        Self {
            tests: tests.to_vec(),
            build,
            is_alone,
            fixture: None,
            passed: Vec::new(),
            failed: Vec::new(),
            has_build_failed: false,
        }
    }

    /// Runs the test `index` after its missing prerequisites. Returns the time of these tests, without the
    /// time to build a fixture. A panic becomes an error.
    pub fn run(&mut self, index: usize) -> Result<Duration> {
        let steps = list::steps(&self.tests, index)?;
        if let Some(step) = steps.iter().find(|step| self.failed.contains(step)) {
            bail!("its prerequisite {} has failed", self.tests[*step].name);
        }
        // The old fixture is dropped before the new one is built, so that the two never share the machine.
        let fixture = match self.fixture.take().filter(|_| self.can_reuse(&steps)) {
            Some(fixture) => fixture,
            None => self.new_fixture(index)?,
        };
        let start = Instant::now();
        for step in steps {
            if self.passed.contains(&step) {
                continue;
            }
            let test = self.tests[step];
            let result = catch_panic(|| (test.body)(&fixture)).inspect_err(|_| self.failed.push(step));
            match step == index {
                true => result?,
                false => result.with_context(|| format!("its prerequisite {}", test.name))?,
            }
            self.passed.push(step);
        }
        self.fixture = Some(fixture);
        Ok(start.elapsed())
    }

    fn can_reuse(&self, steps: &[usize]) -> bool {
        let Some(last) = self.passed.last() else {
            return false;
        };
        let is_usable = !self.tests[*last].is_destructive || steps.contains(last);
        let is_in_order = steps.iter().all(|step| step > last || self.passed.contains(step));
        is_usable && is_in_order && !self.is_alone
    }

    fn new_fixture(&mut self, index: usize) -> Result<F> {
        ensure!(!self.has_build_failed, "the fixture could not be built");
        self.passed.clear();
        let built = catch_panic(|| (self.build)(self.tests[index].name));
        self.has_build_failed = built.is_err();
        built.context("build the fixture")
    }
}

fn catch_panic<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(anyhow!("panicked: {}", message.unwrap_or("no message")))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::list::gate;
    use super::*;

    /// A fixture that logs `(` when it is built and `)` when it is dropped.
    struct Log(Arc<Mutex<String>>);

    impl Drop for Log {
        fn drop(&mut self) {
            self.0.lock().push(')');
        }
    }

    fn passes<const NAME: char>(log: &Log) -> Result<()> {
        log.0.lock().push(NAME);
        Ok(())
    }

    const TESTS: &[Test<Log>] = &[
        gate("a", passes::<'a'>),
        gate("b", passes::<'b'>),
        gate("c", passes::<'c'>).after_all(),
        gate("d", passes::<'d'>).destructive(),
        gate("e", passes::<'e'>).after("d"),
        gate("f", passes::<'f'>).after("e"),
        gate("g", |_| panic!("on purpose")),
        gate("h", passes::<'h'>).after("g"),
        gate("i", passes::<'i'>),
        gate("j", passes::<'j'>).after("k"),
        gate("k", passes::<'k'>),
    ];

    /// Runs the tests with these one-letter names. Returns the log and the errors.
    fn run(names: &str, is_alone: bool) -> (String, Vec<String>) {
        let log = Arc::new(Mutex::new(String::new()));
        let shared = Arc::clone(&log);
        let build = move |_: &str| {
            shared.lock().push('(');
            Ok(Log(Arc::clone(&shared)))
        };
        let mut runner = Runner::new(TESTS, Box::new(build), is_alone);
        let selected = (0..TESTS.len()).filter(|index| names.contains(TESTS[*index].name));
        let errors = selected.filter_map(|index| runner.run(index).err());
        let errors = errors.map(|error| format!("{error:#}")).collect();
        drop(runner);
        (log.lock().clone(), errors)
    }

    #[test]
    fn tests_share_a_fixture_until_one_destroys_it() {
        assert_eq!(run("", false).0, "");
        assert_eq!(run("abi", false).0, "(abi)");
        assert_eq!(run("adi", false).0, "(ad)(i)");
        assert_eq!(run("adei", false).0, "(adei)");
    }

    #[test]
    fn missing_prerequisites_run_first_and_in_list_order() {
        assert_eq!(run("f", false).0, "(def)");
        assert_eq!(run("df", false).0, "(def)");
        assert_eq!(run("ac", false).0, "(abc)");
        assert_eq!(run("bc", false).0, "(b)(abc)");
    }

    #[test]
    fn a_test_that_runs_alone_shares_its_fixture_only_with_its_prerequisites() {
        assert_eq!(run("abde", true).0, "(a)(b)(d)(de)");
    }

    #[test]
    fn a_failure_ends_the_fixture_and_fails_only_dependent_tests() {
        let (log, errors) = run("aghi", false);
        assert_eq!(log, "(a)(i)");
        assert_eq!(errors, ["panicked: on purpose", "its prerequisite g has failed"]);
        assert_eq!(run("h", false).1, ["its prerequisite g: panicked: on purpose"]);
    }

    #[test]
    fn a_prerequisite_must_be_listed_earlier() {
        let expected = "j runs after k, which is not listed before it";
        assert_eq!(run("j", false).1, [expected]);
    }

    #[test]
    fn a_failed_build_is_not_repeated() {
        let mut runner = Runner::new(TESTS, Box::new(|name| bail!("no root for {name}")), false);
        let errors = [0, 1].map(|index| format!("{:#}", runner.run(index).unwrap_err()));
        let expected = [
            "build the fixture: no root for a",
            "the fixture could not be built",
        ];
        assert_eq!(errors, expected);
    }
}
