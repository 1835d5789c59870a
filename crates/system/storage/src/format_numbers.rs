//! The numbers of the directory formats. Errors name them, so they stand apart from the code that reads a format.

/// The format of a new or migrated directory.
pub const FORMAT: u32 = 1;
/// The newest format. A directory gets it only once its node cannot return to a release without packs.
pub(crate) const PACKED_FORMAT: u32 = 2;
