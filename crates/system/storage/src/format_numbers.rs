//! The number of the directory format. Errors name it, so it stands apart from the code that reads a format.

/// The format of a new or migrated directory.
pub const FORMAT: u32 = 2;
