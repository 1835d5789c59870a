//! Layouts and views for unit tests.

mod layouts;

pub use layouts::{
    arrive, create_bucket, entry, give_state, join, layout, node, place, respread, settled, split, view_of,
};
