//! The numbers of the directory formats. Errors name them, so they stand apart from the code that reads a format.

/// The format of a new or migrated directory, until its node knows the protocol version of the cluster.
pub const FORMAT: u32 = 2;

/// Each later format, after the protocol version that it stands for.
pub(crate) const FORMATS_OF_PROTOCOLS: [(u8, u32); 2] = [(14, 3), (15, NEWEST_FORMAT)];

/// The format of a directory whose cluster has finished the upgrade to this release.
pub(crate) const NEWEST_FORMAT: u32 = 4;
