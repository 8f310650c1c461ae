//! Remembers on which node each `docker exec` was created. The client names only the exec's id when it starts the command, resizes
//! its terminal and asks for its exit code.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Remote;

/// Commands remembered. After so many newer ones, a client no longer learns the exit code of its own.
const COMMANDS: usize = 5_000;

#[derive(Default)]
pub struct Execs(Mutex<VecDeque<(String, Arc<Remote>)>>);

impl Execs {
    pub fn add(&self, id: &str, remote: &Arc<Remote>) {
        let mut commands = self.lock();
        if commands.len() == COMMANDS {
            commands.pop_front();
        }
        commands.push_back((id.to_string(), Arc::clone(remote)));
    }

    pub fn get(&self, id: &str) -> Option<Arc<Remote>> {
        let commands = self.lock();
        let found = commands.iter().rev().find(|(known, _)| known == id);
        found.map(|(_, remote)| Arc::clone(remote))
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(String, Arc<Remote>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
