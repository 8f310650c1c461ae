//! Talks to the outside world: the folder of a manager of Docker Swarm.

pub mod folder;
