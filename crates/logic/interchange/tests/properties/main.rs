//! Gives the readers random, edited and damaged input, and checks the commands that come of it.

#![cfg(test)]

mod json;
mod logs;
mod steps;
