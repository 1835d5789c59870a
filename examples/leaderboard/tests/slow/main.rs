//! The leaderboard under faults, on real processes and in the simulator.

mod cluster;
mod storms;
