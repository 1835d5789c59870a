//! Converts a bucket while clients write: fills a hidden target, copies the changed records again, and switches behind a fence.
//!
//! Reading order: `drive` runs on the leader of the layout group, and `member` answers its questions on every node. `copier` keeps
//! the target equal to the source. It reads and writes through `buckets`, and `translate` gives each key its new form.
//!
//! Invariant: a record in which the two buckets differ is in a dirty set, of the driver or of a replica.

mod buckets;
mod copier;
mod drive;
mod member;
mod message;
mod moved_keys;
mod translate;

pub use drive::{RaiseFence, RaisedFence, drive_conversions};
pub use member::Converter;
pub use message::{CONVERSION_SERVICE, ConversionProgress};
