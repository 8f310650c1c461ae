//! The entries of a suite's list: each test's tier, and what it needs from other tests.

use anyhow::{Context, Result};
use clap::ValueEnum;

/// The tiers that run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Selection {
    /// The main paths.
    Basic,
    /// Every kind of test in its essential form. Includes `basic`.
    Gate,
    /// All tests that `gate` leaves out.
    Slow,
    /// All tests.
    All,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tier {
    Basic,
    Gate,
    Slow,
}

#[derive(Clone, Copy)]
enum Prerequisite {
    None,
    Test(&'static str),
    AllEarlier,
}

/// A named test on the fixture `F`. [`basic`], [`gate`] and [`slow`] create one.
///
/// A test must pass on a new fixture, and after any subset of the tests before it in its list.
pub struct Test<F> {
    pub(super) name: &'static str,
    pub(super) body: fn(&F) -> Result<()>,
    pub(super) is_destructive: bool,
    tier: Tier,
    prerequisite: Prerequisite,
}

// The derived implementations would require `F: Copy`.
impl<F> Copy for Test<F> {}

impl<F> Clone for Test<F> {
    fn clone(&self) -> Self {
        *self
    }
}

/// A test of a main path. It may need only the tools of the demo.
pub const fn basic<F>(name: &'static str, body: fn(&F) -> Result<()>) -> Test<F> {
    Test::new(Tier::Basic, name, body)
}

/// A test that every change must pass.
pub const fn gate<F>(name: &'static str, body: fn(&F) -> Result<()>) -> Test<F> {
    Test::new(Tier::Gate, name, body)
}

/// A test that the gate leaves out.
pub const fn slow<F>(name: &'static str, body: fn(&F) -> Result<()>) -> Test<F> {
    Test::new(Tier::Slow, name, body)
}

impl<F> Test<F> {
    const fn new(tier: Tier, name: &'static str, body: fn(&F) -> Result<()>) -> Self {
        Self {
            name,
            body,
            is_destructive: false,
            tier,
            prerequisite: Prerequisite::None,
        }
    }

    /// Declares that the test leaves the fixture unusable. The next test gets a new fixture, unless it runs
    /// [`after`](Self::after) this one.
    #[must_use]
    pub const fn destructive(mut self) -> Self {
        self.is_destructive = true;
        self
    }

    /// Declares that the test continues the earlier test `name`. The suite runs that test first, unless it
    /// has passed on the same fixture.
    #[must_use]
    pub const fn after(mut self, name: &'static str) -> Self {
        self.prerequisite = Prerequisite::Test(name);
        self
    }

    /// Like [`Self::after`], for all earlier tests of the list.
    #[must_use]
    pub const fn after_all(mut self) -> Self {
        self.prerequisite = Prerequisite::AllEarlier;
        self
    }

    pub(super) fn is_in(&self, selection: Selection) -> bool {
        match selection {
            Selection::Basic => self.tier == Tier::Basic,
            Selection::Gate => self.tier != Tier::Slow,
            Selection::Slow => self.tier == Tier::Slow,
            Selection::All => true,
        }
    }
}

/// Returns the indexes of a test's direct and indirect prerequisites in ascending order, followed by `index`.
///
/// # Errors
/// When a prerequisite is not an earlier test of the list.
pub(super) fn steps<F>(tests: &[Test<F>], index: usize) -> Result<Vec<usize>> {
    let mut steps = match tests[index].prerequisite {
        Prerequisite::None => Vec::new(),
        Prerequisite::AllEarlier => Vec::from_iter(0..index),
        Prerequisite::Test(name) => {
            let earlier = tests[..index].iter().position(|test| test.name == name);
            let error = || {
                format!(
                    "{} runs after {name}, which is not listed before it",
                    tests[index].name
                )
            };
            steps(tests, earlier.with_context(error)?)?
        }
    };
    steps.push(index);
    Ok(steps)
}
