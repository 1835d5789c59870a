//! Compares the crate with recorded replies of real servers, and gives it random and damaged input.

#![cfg(test)]

mod table;

mod double;
mod geo;
mod hyperloglog;
mod rdb_damage;
mod rdb_files;
mod rdb_payloads;
mod rdb_round_trip;
