//! Replicated cells: the members of collections, and a model of the tombstone purge.

mod members;
mod purge_model;
