//! Decides which thread runs next, and what time it is. One thread runs at a time, until it waits. Running
//! takes no time: the clock moves only when all threads wait, and then jumps to the next deadline. So one
//! seed always gives the same order of steps.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::rng::SeededRng;

pub type Thread = usize;
pub type Process = usize;

/// More steps than this at one instant indicate a busy loop.
const MAX_STEPS_PER_INSTANT: u64 = 200_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The thread can run.
    Nothing,
    /// For [`Scheduler::wake`] with this address.
    Futex(usize),
    /// Until this file descriptor is readable.
    Readable(i32),
    /// Until that thread has ended.
    End(Thread),
    /// Only for the deadline.
    Time,
}

/// How a process is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// The process is stopped, as by SIGSTOP. Its clocks go on.
    Stopped,
    /// The process is frozen, like a paused virtual machine. Its clocks stand still.
    Frozen,
}

struct Waiter {
    process: Process,
    wait: Wait,
    /// The time at which the wait ends, by the clock of the process.
    deadline: Option<Duration>,
    is_late: bool,
}

#[derive(Default)]
struct ProcessState {
    /// How the process is paused, and since when.
    paused: Option<(Pause, Duration)>,
    is_dead: bool,
    /// How long the clock of the process has stood still.
    lag: Duration,
}

pub struct Scheduler {
    chance: SeededRng,
    now: Duration,
    processes: Vec<ProcessState>,
    threads: BTreeMap<Thread, Waiter>,
    last_thread: Thread,
    steps: u64,
    /// The number of steps when the clock last moved.
    steps_before: u64,
    digest: u64,
}

impl Scheduler {
    pub fn new(chance: SeededRng) -> Scheduler {
        Scheduler {
            chance,
            now: Duration::ZERO,
            processes: Vec::new(),
            threads: BTreeMap::new(),
            last_thread: 0,
            steps: 0,
            steps_before: 0,
            digest: 0,
        }
    }

    pub fn now(&self) -> Duration {
        self.now
    }

    /// The time by the clock of a process.
    pub fn clock(&self, process: Process) -> Duration {
        self.now - self.processes[process].lag
    }

    /// How often a thread got its turn.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// A hash of which thread ran when.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub fn add_process(&mut self) -> Process {
        self.processes.push(ProcessState::default());
        self.processes.len() - 1
    }

    pub fn add_thread(&mut self, process: Process) -> Thread {
        self.last_thread += 1;
        let waiter = Waiter {
            process,
            wait: Wait::Nothing,
            deadline: None,
            is_late: false,
        };
        self.threads.insert(self.last_thread, waiter);
        self.last_thread
    }

    pub fn process_of(&self, thread: Thread) -> Process {
        self.threads[&thread].process
    }

    pub fn block(&mut self, thread: Thread, wait: Wait, limit: Option<Duration>) {
        let is_over = matches!(wait, Wait::End(other) if !self.threads.contains_key(&other));
        let clock = self.clock(self.process_of(thread));
        let waiter = self.threads.get_mut(&thread).expect("the thread runs");
        waiter.wait = if is_over { Wait::Nothing } else { wait };
        waiter.deadline = limit.map(|limit| clock.saturating_add(limit));
        waiter.is_late = false;
    }

    /// Whether the thread's last wait ended at its deadline.
    pub fn has_timed_out(&self, thread: Thread) -> bool {
        self.threads[&thread].is_late
    }

    /// Ends the wait of `count` threads at most. Returns how many were woken.
    pub fn wake(&mut self, wait: Wait, count: usize) -> usize {
        let waiting = self.threads.values_mut().filter(|waiter| waiter.wait == wait);
        let mut woken = 0;
        for waiter in waiting.take(count) {
            waiter.wait = Wait::Nothing;
            woken += 1;
        }
        woken
    }

    pub fn end(&mut self, thread: Thread) {
        self.threads.remove(&thread);
        self.wake(Wait::End(thread), usize::MAX);
    }

    pub fn pause(&mut self, process: Process, pause: Pause) {
        self.processes[process].paused = Some((pause, self.now));
    }

    pub fn resume(&mut self, process: Process) {
        let life = &mut self.processes[process];
        if let Some((Pause::Frozen, since)) = life.paused.take() {
            life.lag += self.now - since;
        }
    }

    /// The threads of the process never run again.
    pub fn kill(&mut self, process: Process) {
        self.processes[process].is_dead = true;
        self.threads.retain(|_, waiter| waiter.process != process);
    }

    pub fn is_dead(&self, process: Process) -> bool {
        self.processes[process].is_dead
    }

    /// Chooses the thread that runs next. `readable` gets file descriptors, and returns those that are
    /// readable.
    ///
    /// # Panics
    /// If all threads wait without a deadline, or if the clock has not moved for very many steps.
    pub fn next(&mut self, readable: impl Fn(&[i32]) -> Vec<i32>) -> Thread {
        loop {
            let ready = self.unpaused().filter(|(_, waiter)| waiter.wait == Wait::Nothing);
            let ready: Vec<Thread> = ready.map(|(thread, _)| *thread).collect();
            if !ready.is_empty() {
                let thread = *self.chance.pick(&ready);
                self.count_step(thread);
                return thread;
            }
            let files = self.unpaused().filter_map(|(_, waiter)| match waiter.wait {
                Wait::Readable(file) => Some(file),
                _ => None,
            });
            let files = readable(&files.collect::<Vec<_>>());
            for file in &files {
                self.wake(Wait::Readable(*file), usize::MAX);
            }
            if files.is_empty() {
                self.advance_clock();
            }
        }
    }

    fn unpaused(&self) -> impl Iterator<Item = (&Thread, &Waiter)> {
        let threads = self.threads.iter();
        threads.filter(|(_, waiter)| self.processes[waiter.process].paused.is_none())
    }

    fn count_step(&mut self, thread: Thread) {
        self.steps += 1;
        assert!(
            self.steps - self.steps_before < MAX_STEPS_PER_INSTANT,
            "a loop runs without ever waiting"
        );
        self.digest = SeededRng::new(self.digest ^ self.now.as_nanos() as u64).next_u64() ^ thread as u64;
    }

    fn advance_clock(&mut self) {
        let due = |waiter: &Waiter| {
            Some(
                waiter
                    .deadline?
                    .saturating_add(self.processes[waiter.process].lag),
            )
        };
        let deadlines = self
            .unpaused()
            .filter_map(|(thread, waiter)| Some((due(waiter)?, *thread)));
        let deadlines: Vec<(Duration, Thread)> = deadlines.collect();
        let (first, _) = deadlines.iter().min().expect("all threads wait for ever");
        if *first > self.now {
            (self.now, self.steps_before) = (*first, self.steps);
        }
        for (_, thread) in deadlines.iter().filter(|(at, _)| *at <= self.now) {
            let waiter = self.threads.get_mut(thread).expect("the thread waits");
            (waiter.wait, waiter.is_late) = (Wait::Nothing, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn two_processes() -> (Scheduler, [(Process, Thread); 2]) {
        let mut scheduler = Scheduler::new(SeededRng::new(0));
        let both = [(); 2].map(|()| {
            let process = scheduler.add_process();
            (process, scheduler.add_thread(process))
        });
        (scheduler, both)
    }

    #[test]
    fn the_clock_moves_only_when_no_file_is_readable() {
        let (mut scheduler, [(_, sleeper), (_, reader)]) = two_processes();
        scheduler.block(sleeper, Wait::Time, Some(SECOND));
        scheduler.block(reader, Wait::Readable(7), None);
        assert_eq!(scheduler.next(<[i32]>::to_vec), reader);
        assert_eq!(scheduler.now(), Duration::ZERO);
        scheduler.block(reader, Wait::Readable(7), None);
        assert_eq!(scheduler.next(|_| Vec::new()), sleeper);
        assert!(scheduler.now() == SECOND && scheduler.has_timed_out(sleeper));
    }

    #[test]
    fn only_a_frozen_process_misses_the_time_of_its_pause() {
        for (pause, woken_at) in [(Pause::Stopped, 5), (Pause::Frozen, 6)] {
            let (mut scheduler, [(process, paused), (_, other)]) = two_processes();
            scheduler.block(paused, Wait::Time, Some(SECOND));
            scheduler.pause(process, pause);
            scheduler.block(other, Wait::Time, Some(5 * SECOND));
            assert_eq!(scheduler.next(|_| Vec::new()), other);
            scheduler.resume(process);
            scheduler.block(other, Wait::End(paused), None);
            assert_eq!(scheduler.next(|_| Vec::new()), paused);
            assert_eq!(scheduler.now(), woken_at * SECOND);
            scheduler.end(paused);
            assert_eq!(scheduler.next(|_| Vec::new()), other);
        }
    }
}
