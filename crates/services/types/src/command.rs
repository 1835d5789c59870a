//! The description of a command, for the command table of the Redis ports.

use bytes::Bytes;
use slipring_service::integer;
use slipring_service::redis_flags::Flags;
use smallvec::SmallVec;

use crate::call::Call;
use crate::fault::Done;

/// A command.
pub struct Command {
    /// The name in lower case. That of a subcommand is like `xinfo|groups`.
    pub name: &'static str,
    /// The arguments in the notation of the Redis manual.
    pub arguments: &'static str,
    /// Its properties, with the use of its first key.
    pub flags: Flags,
    /// The first version of Redis with it.
    pub since: &'static str,
    /// One sentence.
    pub summary: &'static str,
    /// Its keys. Empty if the only key is the first argument.
    pub keys: &'static [KeySpec],
    pub(crate) run: fn(&mut Call<'_>) -> Done,
}

/// The group of a command in the Redis manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Group {
    Generic,
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
    Geo,
    HyperLogLog,
}

/// Some keys of a command, and their use.
pub type KeySpec = (Find, Flags);

/// The places of keys among the words of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Find {
    /// From one index to another. A negative one counts from the end.
    Range(usize, i64),
    /// The word at this index is the number of keys after it.
    Counted(usize),
    /// The word at this index is the number of pairs after it, each of a key and a value.
    CountedPairs(usize),
    /// The first half of the words after `STREAMS`, which is at this index or later.
    Streams(usize),
    /// The word after each such option, from an index on.
    After(&'static str, usize),
}

impl Find {
    /// The indices of the keys. There are none if the command is malformed.
    #[must_use]
    pub fn indices(self, words: &[Bytes]) -> SmallVec<usize, 2> {
        let is = |at: usize, option: &str| {
            words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(option.as_bytes()))
        };
        let range = match self {
            Self::Range(first, last) => {
                first
                    ..usize::try_from(if last < 0 { words.len() as i64 + last } else { last } + 1)
                        .unwrap_or(0)
            }
            Self::Counted(at) => {
                let count = words.get(at).and_then(|count| usize::try_from(integer(count)?).ok());
                at + 1..count.unwrap_or(0).saturating_add(at + 1)
            }
            Self::CountedPairs(at) => {
                let count = words.get(at).and_then(|count| usize::try_from(integer(count)?).ok());
                let count = count.filter(|count| *count <= words.len().saturating_sub(at + 1) / 2);
                return (at + 1..).step_by(2).take(count.unwrap_or(0)).collect();
            }
            Self::Streams(_) => {
                // A group or a consumer may be called `STREAMS`, so the options are read as the command reads them.
                let mut at = 1;
                while at < words.len() && !is(at, "streams") {
                    at += if is(at, "group") { 3 } else { 1 + usize::from(!is(at, "noack")) };
                }
                at + 1..at + 1 + words.len().saturating_sub(at + 1) / 2
            }
            Self::After(option, from) => {
                return (from + 1..words.len()).filter(|at| is(at - 1, option)).collect();
            }
        };
        if range.end <= words.len() { range.collect() } else { SmallVec::new() }
    }
}

/// Describes a command. `doc` has the first version of Redis with it, and a sentence.
pub(crate) const fn command(
    name: &'static str,
    arguments: &'static str,
    flags: Flags,
    run: fn(&mut Call<'_>) -> Done,
    doc: (&'static str, &'static str),
) -> Command {
    Command { name, arguments, flags, since: doc.0, summary: doc.1, keys: &[], run }
}

impl Command {
    pub(crate) const fn with(self, keys: &'static [KeySpec]) -> Self {
        Self { keys, ..self }
    }

    /// The indices of its keys, each with its use.
    #[must_use]
    pub fn key_indices(&self, words: &[Bytes]) -> SmallVec<(usize, Flags), 1> {
        if self.keys.is_empty() {
            return SmallVec::inline([(1 + usize::from(self.name.contains('|')), self.flags)]);
        }
        let of_spec =
            |(find, flags): &KeySpec| find.indices(words).into_iter().zip(std::iter::repeat(*flags));
        self.keys.iter().flat_map(of_spec).collect()
    }
}
