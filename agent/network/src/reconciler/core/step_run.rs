//! One run of a step. A step reaches the shared values only with a [`StepRun`]. Debug builds check there
//! that the step has declared each value, because it would otherwise miss that value's changes.

use std::collections::BTreeSet;

use crate::core::problems::Problems;
use crate::reconciler::core::order::{Input, StepSpec};

pub type Inputs = BTreeSet<Input>;

/// The reason why a step has not succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepError {
    /// Another task is still doing the step's work. An input of the step changes when that work ends.
    Waiting,
    Failed(String),
    /// The step has failed only for single containers. The steps that need it go on.
    Incomplete(String),
}

impl<E: std::error::Error> From<E> for StepError {
    fn from(error: E) -> Self {
        Self::Failed(error.to_string())
    }
}

pub type StepResult = Result<(), StepError>;

/// The current value of an [`Input`].
#[derive(Debug)]
pub struct Value<T> {
    input: Input,
    value: T,
}

impl<T> Value<T> {
    pub fn new(input: Input, value: T) -> Self {
        Self { input, value }
    }

    pub fn read(&self, run: &StepRun) -> &T {
        run.check(run.spec.inputs, self.input);
        &self.value
    }

    /// Reads the value outside of a step.
    pub fn peek(&self) -> &T {
        &self.value
    }

    /// Stores `value`, and adds the input to `changed` without comparing.
    pub fn replace(&mut self, value: T, changed: &mut Inputs) {
        self.value = value;
        changed.insert(self.input);
    }
}

impl<T: PartialEq> Value<T> {
    /// Stores `value` and adds the input to `changed`, if the value differs.
    pub fn set(&mut self, value: T, changed: &mut Inputs) {
        if self.value != value {
            self.replace(value, changed);
        }
    }
}

#[derive(Debug)]
pub struct StepRun {
    pub spec: &'static StepSpec,
    changed: Inputs,
    /// The outputs that this run has changed.
    pub(super) written: Inputs,
    /// Problems with single objects, such as one port. They do not fail the step.
    pub problems: Problems,
}

impl StepRun {
    pub(super) fn new(spec: &'static StepSpec, changed: Inputs) -> Self {
        Self {
            spec,
            changed,
            written: Inputs::new(),
            problems: Problems::default(),
        }
    }

    /// Whether `input` has changed or occurred since the last run that did not fail.
    pub fn has_changed(&self, input: Input) -> bool {
        self.check(self.spec.inputs, input);
        self.changed.contains(&input)
    }

    /// Whether `input` is the only reason for this run.
    pub fn has_only_changed(&self, input: Input) -> bool {
        self.has_changed(input) && self.changed.len() == 1
    }

    /// Writes an output. The steps that read it run only if it differs.
    pub fn write<T: PartialEq>(&mut self, output: &mut Value<T>, value: T) {
        self.check(self.spec.outputs, output.input);
        output.set(value, &mut self.written);
    }

    /// Writes an output without comparing it. The steps that read it run in any case.
    pub fn overwrite<T>(&mut self, output: &mut Value<T>, value: T) {
        self.check(self.spec.outputs, output.input);
        output.replace(value, &mut self.written);
    }

    /// Reports the change of an output that has no value.
    pub fn signal(&mut self, output: Input) {
        self.check(self.spec.outputs, output);
        self.written.insert(output);
    }

    fn check(&self, declared: &[Input], input: Input) {
        debug_assert!(
            declared.contains(&input),
            "step {:?} does not declare {input:?}",
            self.spec.step
        );
    }
}
