//! Properties of a Redis command, for the command table that clients read.
//!
//! The names are those of the Redis manual. The bits that are free here belong to the commands of the server itself.

/// A set of properties.
pub type Flags = u64;

/// The command may change its keys.
pub const WRITE: Flags = 1;
/// The command changes nothing.
pub const READONLY: Flags = 1 << 1;
/// A server without free memory refuses the command.
pub const DENYOOM: Flags = 1 << 2;
/// The command is quick, and takes no longer with a large value.
pub const FAST: Flags = 1 << 7;

/// The command may wait for a change of its keys.
#[doc(hidden)]
pub const BLOCKING: Flags = 1 << 14;
/// Repeated calls may have the same elements in another order.
pub const VARYING_ORDER: Flags = 1 << 41;

/// The command reads the value of its keys.
pub const RO: Flags = 1 << 20;
/// The command changes a value.
pub const RW: Flags = 1 << 21;
/// The command replaces a value without a look at it.
pub const OW: Flags = 1 << 22;
/// The command deletes a value.
pub const RM: Flags = 1 << 23;
/// The reply tells of the value.
pub const ACCESS: Flags = 1 << 24;
/// The command changes data of an existing value.
pub const UPDATE: Flags = 1 << 25;
/// The command adds data, and changes none.
pub const INSERT: Flags = 1 << 26;
/// The command deletes data.
pub const DELETE: Flags = 1 << 27;
/// The use of keys depends on the arguments.
pub const VARIABLE: Flags = 1 << 28;

/// The command can do harm if a client uses it by mistake.
pub const DANGEROUS: Flags = 1 << 34;

/// Repeated calls may have different replies, even if nothing has changed.
pub const VARYING: Flags = 1 << 40;
/// Keys of several nodes can be in one command. The reply to all of them is an array, or as one of the next three says.
pub const MULTI_SHARD: Flags = 1 << 44;
/// The reply to several keys is `OK`.
pub const ALL_SUCCEEDED: Flags = 1 << 46;
/// The reply to several keys is the sum of their replies.
pub const SUM: Flags = 1 << 47;
/// The reply to several keys is the smallest of their replies.
pub const MINIMUM: Flags = 1 << 48;

/// One request has all keys, which need one hash tag. It reads those after the first.
pub const READS_OTHERS: Flags = 1 << 50;
/// One request has both keys, which need one hash tag. It replaces the value of the second.
pub const REPLACES_OTHER: Flags = 1 << 51;
/// One request has both keys, which need one hash tag. It writes the second if that has no value.
pub const INSERTS_OTHER: Flags = 1 << 52;

/// Redis has a command with this name that does something else. The summary names the difference.
pub const DIFFERS: Flags = 1 << 53;

/// The command changes all of its keys or none. They need one hash tag.
pub const ALL_OR_NONE: Flags = 1 << 56;
/// The command belongs to the group of strings.
pub const STRINGS: Flags = 1 << 57;
/// The command belongs to the group for keys of any type.
pub const GENERIC: Flags = 1 << 58;
/// The command belongs to the group of bitmaps: strings that are used bit by bit.
pub const BITMAPS: Flags = 1 << 59;

/// Reads the value of a key.
pub const READS: Flags = READONLY | RO | ACCESS;
/// Reads metadata of a key, not its value.
pub const LOOKS: Flags = READONLY | RO;
/// Changes an existing value.
pub const UPDATES: Flags = WRITE | RW | UPDATE;
/// Changes a value and returns data of it.
pub const READS_AND_UPDATES: Flags = UPDATES | ACCESS;
/// Replaces a value.
pub const OVERWRITES: Flags = WRITE | OW | UPDATE;
/// Writes a value to a key without one.
pub const INSERTS: Flags = WRITE | OW | INSERT;
/// Adds to a value, or creates it.
pub const ADDS: Flags = WRITE | RW | INSERT;
/// Deletes values.
pub const DELETES: Flags = WRITE | RM | DELETE;
/// Returns a value and deletes it.
pub const TAKES: Flags = WRITE | RW | ACCESS | DELETE;
