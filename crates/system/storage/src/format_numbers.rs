//! The number of the directory format. Errors name it, so it stands apart from the code that reads a format.

/// The format of a new or migrated directory.
pub const FORMAT: u32 = 2;

/// The format of a directory whose cluster has finished the upgrade to this release.
pub(crate) const NEWEST_FORMAT: u32 = 3;
