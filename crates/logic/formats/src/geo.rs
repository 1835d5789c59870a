//! Places on the Earth as scores of a sorted set, and searches among them.
//!
//! Invariant: each formula keeps the order of operations that Redis has, because another order changes the last bit.

mod cell;
mod point;
mod shape;

pub use point::{Point, coordinate};
pub use shape::Shape;
