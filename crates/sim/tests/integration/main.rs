//! The simulations of the usual test run. Longer ones are in `tests/slow`.

mod alarms;
mod availability;
mod blobs;
mod checkers;
mod conversion;
mod federation;
mod logs;
mod merging;
mod one_client;
mod pure;
mod sloppy;
mod strong;
mod swaps;
mod transactions;
