//! The records of a bucket of either kind.

pub(super) mod capture;
pub(super) mod count;
pub(super) mod execution;
pub(super) mod expiries;
pub(super) mod indexes;
pub(super) mod inspect;
pub(super) mod large;
pub(super) mod live;
pub(super) mod load;
pub(super) mod memory;
pub(super) mod partition;
pub(super) mod room;
pub(super) mod scan;
pub(super) mod sizes;
pub(super) mod split;
pub(super) mod store;
