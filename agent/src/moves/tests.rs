//! Tests the steps of both nodes in a move, with a paused clock and a scripted outside world.
