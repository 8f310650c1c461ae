//! Describes what is fuzzed, turns each seed into inputs, and reports the inputs that fail.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_sim::SeededRng;

use crate::mutate::{Format, mutate};
use crate::worker::{Outcome, Report, Run, Worker};
use crate::{corpus, coverage};

/// Names a file with one input, which runs in place of the seeds.
const INPUT: &str = "SKEP_FUZZ_INPUT";
/// If set, a search prints each kind of failure once, continues, and fails at the end.
const KEEP_GOING: &str = "SKEP_FUZZ_KEEP_GOING";
/// Set by `cargo xtask test fuzz --minutes M`: the directory with the totals.
const TOTALS: &str = "SKEP_SEARCH_TOTALS";

/// The CPU time that one input may take in a debug build. Usual inputs take a hundredth of this at most.
const CPU: Duration = Duration::from_secs(5);

/// One way into the product.
pub struct Target {
    /// Names the corpus (`corpus/NAME.txt`), and the test (`search_fuzz_NAME`).
    pub name: &'static str,
    pub format: Format,
    /// Valid inputs that the product's own encoders have built. They are used beside the corpus.
    pub samples: Vec<Vec<u8>>,
    /// The dictionary. A word `key=value` also serves as a label, and as its value alone.
    pub words: Vec<String>,
    /// Seed 0 replays the corpus and the samples. Each later seed makes this many new inputs from them.
    pub inputs_per_seed: usize,
    /// The number of seeds in an ordinary test run.
    pub seeds: u64,
    /// The bytes that may be allocated at one time for one input.
    pub memory: usize,
    /// The places ([`crate::reach`]) that the corpus and the samples must reach. This notices a corpus that
    /// has gone stale.
    pub reaches: &'static [&'static str],
    /// Sets the target up, on the thread that then runs all inputs.
    pub start: fn() -> Run,
}

/// An input that panics, hangs, or needs too much time or memory.
struct Failure {
    input: Vec<u8>,
    why: String,
}

struct Fuzzer<'a> {
    target: &'a Target,
    worker: Worker,
    /// The inputs from which new inputs are made.
    known: Vec<Vec<u8>>,
    /// The file that collects the inputs which reached new code. Absent unless the search is guided by
    /// coverage.
    finds: Option<PathBuf>,
    reached: BTreeSet<String>,
    edges: usize,
}

impl Target {
    /// Runs the seeds that [`skep_sim::search()`] chooses.
    ///
    /// # Panics
    /// An input fails. The message has the input, and the command that repeats it.
    pub fn search(&self) {
        let mut fuzzer = Fuzzer::new(self);
        if let Some(file) = std::env::var_os(INPUT) {
            let input = std::fs::read(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
            if let Some(failure) = fuzzer.run(vec![input], false).pop() {
                panic!("{}", failure.why);
            }
            return;
        }
        fuzzer.follow_coverage();
        let keeps_going = std::env::var_os(KEEP_GOING).is_some();
        let mut kinds = BTreeSet::new();
        skep_sim::search("fuzz", self.name, 0..self.seeds, |seed| {
            let inputs = fuzzer.inputs(seed);
            let count = inputs.len();
            for failure in fuzzer.run(inputs, seed != 0) {
                assert!(keeps_going, "{}", self.explain(&failure, seed));
                if kinds.insert(failure.why.lines().next().map(String::from)) {
                    println!("{}\n", self.explain(&failure, seed));
                }
            }
            let mut missed = self.reaches.to_vec();
            missed.retain(|place| seed == 0 && !fuzzer.reached.contains(*place));
            assert!(
                missed.is_empty(),
                "the corpus no longer reaches {missed:?}, only {:?}",
                fuzzer.reached
            );
            count as u64
        });
        println!("fuzz {} reached {:?}", self.name, fuzzer.reached);
        if fuzzer.finds.is_some() {
            println!(
                "fuzz {}: {} edges, by {} inputs",
                self.name,
                fuzzer.edges,
                fuzzer.known.len()
            );
        }
        assert!(kinds.is_empty(), "{} kinds of failure", kinds.len());
    }

    /// Describes a failed outcome. The first line is the same for all failures of one kind.
    fn judge(&self, outcome: &Outcome) -> Option<String> {
        let Outcome { cpu, peak_bytes, .. } = outcome;
        let slow = (*cpu > CPU).then(|| format!("takes too much CPU time:\n{cpu:?}"));
        let large =
            (*peak_bytes > self.memory).then(|| format!("takes too much memory:\n{peak_bytes} bytes"));
        outcome.panic.clone().or(slow).or(large)
    }

    /// Saves the failing input, and returns the text for the developer.
    fn explain(&self, Failure { input, why }: &Failure, seed: u64) -> String {
        let hash = input
            .iter()
            .fold(0, |hash, byte| SeededRng::new(hash ^ u64::from(*byte)).next_u64());
        let file = std::env::temp_dir().join(format!("skep-fuzz-{}-{hash:016x}", self.name));
        std::fs::write(&file, input).expect("save the failing input");
        format!(
            "This input of seed {seed} {why}\n\n{}\n\nTo run only this input: {INPUT}={} cargo xtask test fuzz --part {}\n\
             Once the bug is fixed, add the input to {}",
            corpus::escape(input),
            file.display(),
            self.name,
            corpus::path(self.name).display(),
        )
    }
}

impl Fuzzer<'_> {
    fn new(target: &Target) -> Fuzzer<'_> {
        let path = corpus::path(target.name);
        let text =
            std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        Fuzzer {
            target,
            worker: Worker::start(target.name, target.start),
            known: [target.samples.clone(), corpus::parse(&text)].concat(),
            finds: None,
            reached: BTreeSet::new(),
            edges: 0,
        }
    }

    /// In a long run of an instrumented build, adds what earlier runs have found, and learns what the known
    /// inputs reach. From then on, the inputs of a seed depend on the earlier seeds.
    fn follow_coverage(&mut self) {
        let dir = std::env::var_os(TOTALS).filter(|_| coverage::is_instrumented());
        let Some(dir) = dir else { return };
        let file = PathBuf::from(dir).join(format!("fuzz-{}-finds.txt", self.target.name));
        if file.exists() {
            let text = std::fs::read_to_string(&file).expect("read the finds of earlier runs");
            self.known.extend(corpus::parse(&text));
        }
        if let Some(failure) = self.run(self.known.clone(), false).first() {
            panic!("{}", self.target.explain(failure, 0));
        }
        self.finds = Some(file);
    }

    fn inputs(&self, seed: u64) -> Vec<Vec<u8>> {
        if seed == 0 {
            return self.known.clone();
        }
        let Target { format, words, .. } = self.target;
        let mut chance = SeededRng::new(seed);
        let one = |_| mutate(*format, &self.known, words, &mut chance);
        (0..self.target.inputs_per_seed).map(one).collect()
    }

    /// `are_new`: the inputs are not known yet, so those that reach new code are kept.
    fn run(&mut self, inputs: Vec<Vec<u8>>, are_new: bool) -> Vec<Failure> {
        let inputs = Arc::new(inputs);
        let outcomes;
        Report {
            outcomes,
            reached: self.reached,
            edges: self.edges,
        } = match self.worker.run(&inputs) {
            Ok(report) => report,
            Err(stuck) => {
                let input = inputs[stuck.position].clone();
                return vec![Failure {
                    input,
                    why: stuck.why,
                }];
            }
        };
        let mut failures = Vec::new();
        for (input, outcome) in inputs.iter().zip(outcomes) {
            let input = input.clone();
            match self.target.judge(&outcome) {
                Some(why) => failures.push(Failure { input, why }),
                None if are_new && outcome.is_new => self.keep(input),
                None => {}
            }
        }
        failures
    }

    fn keep(&mut self, input: Vec<u8>) {
        // Long inputs would slow every later seed down.
        let Some(file) = self.finds.as_ref().filter(|_| input.len() < 8 << 10) else {
            return;
        };
        let file = std::fs::File::options().create(true).append(true).open(file);
        let text = format!("{}\n\n", corpus::escape(&input));
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.expect("save an input that reached new code");
        self.known.push(input);
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    fn misbehave(input: &[u8]) {
        match input {
            b"panic" => panic!("ouch"),
            b"caught" => drop(std::panic::catch_unwind(|| panic!("hidden"))),
            b"large" => drop(black_box(vec![0_u8; 2 << 20])),
            b"huge" => drop(black_box(vec![0_u8; 1 << 40])),
            b"often" => (0..100).for_each(|_| drop(black_box(vec![0_u8; 1 << 19]))),
            _ => {}
        }
    }

    fn target() -> Target {
        Target {
            name: "dns",
            format: Format::Bytes,
            samples: Vec::new(),
            words: Vec::new(),
            inputs_per_seed: 1,
            seeds: 1,
            memory: 1 << 20,
            reaches: &[],
            start: || Box::new(misbehave),
        }
    }

    #[test]
    fn each_kind_of_failure_is_reported_with_its_input() {
        let target = target();
        let mut fuzzer = Fuzzer::new(&target);
        let cases = [
            ("panic", Some("ouch")),
            ("caught", Some("hidden")),
            ("large", Some("too much memory")),
            ("often", None),
            ("huge", Some("more than 512 MiB")),
        ];
        for (input, symptom) in cases {
            let inputs = ["fine", input, "fine"].map(Vec::from);
            let failures = fuzzer.run(inputs.to_vec(), false);
            assert_eq!(failures.len(), symptom.iter().count(), "{input}");
            for (failure, symptom) in failures.iter().zip(symptom) {
                assert_eq!(failure.input, input.as_bytes());
                assert!(failure.why.contains(symptom), "{}", failure.why);
            }
        }
    }

    #[test]
    fn the_corpora_are_small() {
        let dir = corpus::path("dns").with_file_name("");
        let files = std::fs::read_dir(dir).unwrap();
        let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
        assert!(bytes < 1 << 20, "{bytes}");
    }
}
