//! The types of large keys, with the commands that fill and use them. Each key has the name of its type.

use std::iter::once;

use anyhow::Result;

use crate::client::Client;
use crate::peer::wait_until;

/// The members that one round trip adds.
const BATCH: u32 = 1000;
/// redis-benchmark replaces this with a random number of twelve digits.
const NUMBER: &str = "__rand_int__";

/// A type of collection. In commands, `#` stands for a number below the size of the key.
pub(super) struct Kind {
    pub(super) key: &'static str,
    /// The start of a command that adds members, and its arguments for each of them.
    add: (&'static str, &'static str),
    /// A read for which a quorum bucket needs its index of the key.
    first_use: &'static str,
    /// Commands that keep the size of the key. `<middle>` is an index, `<tenth>` the tenth from there, and `<size>` the size.
    pub(super) loads: &'static [&'static str],
}

pub(super) const HASH: Kind = Kind {
    key: "hash",
    add: ("HSET hash", " member:# #"),
    first_use: "HLEN hash",
    loads: &["HGET hash member:#", "HSET hash member:# #", "HLEN hash"],
};
pub(super) const SET: Kind = Kind {
    key: "set",
    add: ("SADD set", " member:#"),
    first_use: "SCARD set",
    loads: &["SISMEMBER set member:#"],
};
pub(super) const SORTED_SET: Kind = Kind {
    key: "zset",
    add: ("ZADD zset", " # member:#"),
    first_use: "ZRANK zset member:000000000000",
    loads: &["ZADD zset # member:#", "ZRANK zset member:#", "ZCARD zset", "ZRANGE zset <middle> <tenth>"],
};
pub(super) const LIST: Kind = Kind {
    key: "list",
    add: ("RPUSH list", " member:#"),
    first_use: "LINDEX list 50",
    loads: &["RPOPLPUSH list list", "LINDEX list <middle>"],
};
pub(super) const STREAM: Kind = Kind {
    key: "stream",
    add: ("XADD stream *", " field #"),
    first_use: "XLEN stream",
    loads: &["XADD stream MAXLEN <size> * field #"],
};

impl Kind {
    pub(super) fn fill(&self, client: &mut Client, members: u32) -> Result<()> {
        let (command, member) = self.add;
        for first in (0..members).step_by(BATCH as usize) {
            let numbers = first..members.min(first + BATCH);
            let batch = numbers.map(|number| member.replace('#', &format!("{number:012}")));
            // `XADD` adds one entry. A transaction needs only one sync for all of them.
            if self.key == STREAM.key {
                let adds = batch.map(|member| format!("{command}{member}"));
                client.run_lines(once("MULTI".to_owned()).chain(adds).chain(once("EXEC".to_owned())))?;
            } else {
                client.run_lines([format!("{command}{}", batch.collect::<String>())])?;
            }
        }
        Ok(())
    }

    /// Reads the key until it has an answer. A quorum bucket refuses while it builds the index.
    pub(super) fn first_use(&self, client: &mut Client) -> Result<()> {
        wait_until(|| client.ask(&Vec::from_iter(self.first_use.split(' '))))
    }
}

/// The command of a load.
pub(super) fn command(load: &str) -> &str {
    load.split(' ').next().unwrap_or_default()
}

/// The arguments of redis-benchmark for a load on a key with so many members.
pub(super) fn arguments(load: &str, members: u32) -> String {
    let numbers = [("<middle>", members / 2), ("<tenth>", members / 2 + 9), ("<size>", members)];
    let line = format!("-r {members} {}", load.replace('#', NUMBER));
    numbers.iter().fold(line, |line, (name, number)| line.replace(name, &number.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_follow_the_size_of_the_key() {
        assert_eq!(arguments("ZRANGE zset <middle> <tenth>", 100), "-r 100 ZRANGE zset 50 59");
        assert_eq!(arguments(STREAM.loads[0], 7), "-r 7 XADD stream MAXLEN 7 * field __rand_int__");
    }
}
