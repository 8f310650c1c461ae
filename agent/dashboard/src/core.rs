//! Pure functions of the live page.

pub mod gate;
pub mod hide;
pub mod pages;
pub mod token;
pub mod update;
