//! The permissions of a user: commands, keys, channels and buckets, with the rules of Redis.
//!
//! A request needs one selector that allows all of it. The first selector of a user has the rules outside of
//! parentheses.

use std::fmt;

use slipring_model::{BucketId, BucketName};

use crate::glob::Glob;
use crate::rights::{Command, Demand, Denied, KeyUse, Right};
use crate::vocabulary::{is_category, is_empty_category, is_family, is_portable};

pub(crate) const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";
const KEY_AFTER_ALL: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
                             effect. Try 'resetkeys' to start with an empty list of patterns";
const CHANNEL_AFTER_ALL: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have \
                                 any effect. Try 'resetchannels' to start with an empty list of channels";

/// Some permissions. By default, none.
#[derive(Clone, Debug, PartialEq)]
pub struct Selector {
    commands: Commands,
    keys: Vec<KeyRule>,
    channels: Vec<Glob>,
    buckets: Buckets,
}

/// Rules for commands. The last one that means a command decides.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Commands {
    /// Whether commands without a rule are allowed.
    are_all: bool,
    rules: Vec<(bool, String)>,
}

#[derive(Clone, Debug, PartialEq)]
struct KeyRule {
    allows: KeyUse,
    glob: Glob,
}

/// The buckets in which the permissions count.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Buckets {
    All,
    /// The names, and the numbers of those that exist.
    These(Vec<String>, Vec<BucketId>),
}

impl Default for Selector {
    fn default() -> Self {
        Self { commands: Commands::default(), keys: Vec::new(), channels: Vec::new(), buckets: Buckets::All }
    }
}

impl Selector {
    /// Whether every request is allowed.
    pub(crate) fn is_free(&self) -> bool {
        self.commands.are_all
            && self.commands.rules.is_empty()
            && self.has_all_keys()
            && self.has_all_channels()
            && self.buckets == Buckets::All
    }

    /// Whether some request could change data, the cluster or its users.
    pub(crate) fn changes(&self) -> bool {
        let may = |right: Right| {
            right
                .commands()
                .iter()
                .any(|(name, categories)| self.commands.allow(&Command { name, categories, first: None }))
        };
        let has_keys = self.keys.iter().any(|rule| rule.allows.writes);
        has_keys && may(Right::Write) || [Right::Clear, Right::Manage, Right::Govern].into_iter().any(may)
    }

    pub(crate) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    fn has_all_keys(&self) -> bool {
        self.keys.iter().any(|rule| rule.glob.is_any() && rule.allows == KeyUse::BOTH)
    }

    fn has_all_channels(&self) -> bool {
        self.channels.iter().any(Glob::is_any)
    }

    /// Applies one rule. `knows` tells whether a command with a name in lower case exists.
    ///
    /// # Errors
    /// The problem with the rule, in the words of Redis.
    pub(crate) fn apply(&mut self, rule: &str, knows: &dyn Fn(&str) -> bool) -> Result<(), &'static str> {
        match rule.to_ascii_lowercase().as_str() {
            "allkeys" | "~*" => {
                self.keys =
                    vec![KeyRule { allows: KeyUse::BOTH, glob: Glob::read("*").map_err(|_| SYNTAX)? }];
            }
            "resetkeys" => self.keys.clear(),
            "allchannels" | "&*" => self.channels = vec![Glob::read("*").map_err(|_| SYNTAX)?],
            "resetchannels" => self.channels.clear(),
            "allcommands" | "+@all" => self.commands = Commands { are_all: true, rules: Vec::new() },
            "nocommands" | "-@all" => self.commands = Commands::default(),
            "allbuckets" | "alldbs" => self.buckets = Buckets::All,
            "resetbuckets" | "resetdbs" => self.buckets = Buckets::These(Vec::new(), Vec::new()),
            _ => return self.apply_named(rule, knows),
        }
        Ok(())
    }

    /// Takes a command away, with its subcommands.
    pub(crate) fn deny(&mut self, command: &str) {
        self.commands.set(false, command);
    }

    fn apply_named(&mut self, rule: &str, knows: &dyn Fn(&str) -> bool) -> Result<(), &'static str> {
        if let Some(name) = rule.strip_prefix("bucket=") {
            return self.add_bucket(name);
        }
        if let Some(numbers) = rule.strip_prefix("db=") {
            return self.set_databases(numbers);
        }
        // The text of a user has spaces between its rules.
        if rule.contains(char::is_whitespace) {
            return Err(SYNTAX);
        }
        let mut letters = rule.chars();
        let first = letters.next().ok_or(SYNTAX)?;
        let rest = letters.as_str();
        match first {
            '~' => self.add_key(KeyUse::BOTH, rest),
            '%' => {
                let (uses, pattern) = rest.split_once('~').ok_or(SYNTAX)?;
                self.add_key(key_use(uses).ok_or(SYNTAX)?, pattern)
            }
            '&' if self.has_all_channels() => Err(CHANNEL_AFTER_ALL),
            '&' => {
                let glob = read_glob(rest)?;
                if !self.channels.contains(&glob) {
                    self.channels.push(glob);
                }
                Ok(())
            }
            '+' | '-' => self.commands.add(first == '+', &rest.to_ascii_lowercase(), knows),
            _ => Err(SYNTAX),
        }
    }

    fn add_key(&mut self, allows: KeyUse, pattern: &str) -> Result<(), &'static str> {
        if self.has_all_keys() {
            return Err(KEY_AFTER_ALL);
        }
        let glob = read_glob(pattern)?;
        match self.keys.iter_mut().find(|rule| rule.glob == glob) {
            Some(rule) => {
                rule.allows.reads |= allows.reads;
                rule.allows.writes |= allows.writes;
            }
            None => self.keys.push(KeyRule { allows, glob }),
        }
        // `%RW~*` means `~*`, and so do `%R~*` and `%W~*` together.
        if self.has_all_keys() {
            self.keys.retain(|rule| rule.glob.is_any());
        }
        Ok(())
    }

    fn add_bucket(&mut self, name: &str) -> Result<(), &'static str> {
        let name: BucketName = name.parse().map_err(|_| "The bucket has no valid name")?;
        let name = name.to_string();
        match &mut self.buckets {
            Buckets::These(names, _) if names.contains(&name) => {}
            Buckets::These(names, _) => names.push(name),
            Buckets::All => self.buckets = Buckets::These(vec![name], Vec::new()),
        }
        Ok(())
    }

    /// Applies Valkey's `db=0,1`. Rights stay with the data, so the rule means the buckets by their first names.
    fn set_databases(&mut self, numbers: &str) -> Result<(), &'static str> {
        self.buckets = Buckets::These(Vec::new(), Vec::new());
        for number in numbers.split(',') {
            match number.parse::<u32>().map_err(|_| SYNTAX)? {
                0 => self.add_bucket("default")?,
                number => self.add_bucket(&format!("db{number}"))?,
            }
        }
        Ok(())
    }

    /// The rules as Valkey reads them. `number_of` returns the database of a bucket.
    pub(crate) fn portable_rules(&self, number_of: &dyn Fn(&str) -> Option<u32>) -> String {
        let mut portable = Self { buckets: Buckets::All, ..self.clone() };
        portable.commands.rules.retain(|(_, word)| is_portable(word));
        let Buckets::These(names, _) = &self.buckets else { return portable.to_string() };
        let numbers = names.iter().filter_map(|name| number_of(name));
        let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
        if numbers.is_empty() {
            format!("{portable} resetdbs")
        } else {
            format!("{portable} db={}", numbers.join(","))
        }
    }

    /// Looks up the buckets that exist now.
    pub(crate) fn find_buckets(&mut self, find: &dyn Fn(&str) -> Option<BucketId>) {
        if let Buckets::These(names, ids) = &mut self.buckets {
            *ids = names.iter().filter_map(|name| find(name)).collect();
        }
    }

    /// The same permissions for all buckets, if they count in this one.
    pub(crate) fn within(&self, bucket: BucketId) -> Option<Self> {
        self.has_bucket(bucket).then(|| Self { buckets: Buckets::All, ..self.clone() })
    }

    /// Whether a request is allowed.
    pub(crate) fn check(&self, demand: &Demand<'_>) -> Result<(), Denied> {
        if !self.commands.allow(&demand.command) {
            return Err(Denied::Command);
        }
        if let (Buckets::These(_, ids), Some(bucket)) = (&self.buckets, demand.bucket)
            && !ids.contains(&bucket)
        {
            return Err(Denied::Bucket);
        }
        for (key, used) in demand.keys {
            if !self.keys.iter().any(|rule| rule.allows.covers(*used) && rule.glob.matches(key)) {
                return Err(Denied::Key(key.to_vec()));
            }
        }
        for (name, is_pattern) in demand.channels {
            // Patterns are compared as text, because it is hard to tell whether one contains another.
            let is_allowed = |glob: &Glob| match is_pattern {
                true => glob.is_any() || glob.text().as_bytes() == *name,
                false => glob.matches(name),
            };
            if !self.channels.iter().any(is_allowed) {
                return Err(Denied::Channel(name.to_vec()));
            }
        }
        Ok(())
    }

    /// Whether a key may be in a list of keys: some command could use it.
    pub(crate) fn sees(&self, bucket: BucketId, key: &[u8]) -> bool {
        self.has_bucket(bucket) && self.keys.iter().any(|rule| rule.glob.matches(key))
    }

    /// Whether [`Selector::sees`] returns `true` for all keys that begin like this.
    pub(crate) fn sees_all(&self, bucket: BucketId, begin: &[u8]) -> bool {
        self.has_bucket(bucket) && self.keys.iter().any(|rule| rule.glob.covers(begin))
    }

    pub(crate) fn reads_all(&self, bucket: BucketId) -> bool {
        self.has_bucket(bucket) && self.keys.iter().any(|rule| rule.allows.reads && rule.glob.is_any())
    }

    fn has_bucket(&self, bucket: BucketId) -> bool {
        match &self.buckets {
            Buckets::All => true,
            Buckets::These(_, ids) => ids.contains(&bucket),
        }
    }

    /// The rules for commands, as Redis writes them.
    #[must_use]
    pub fn commands(&self) -> String {
        let sign = |is_allowed: bool| if is_allowed { '+' } else { '-' };
        let rules =
            self.commands.rules.iter().map(|(is_allowed, word)| format!(" {}{word}", sign(*is_allowed)));
        format!("{}@all{}", sign(self.commands.are_all), rules.collect::<String>())
    }

    /// The rules for keys.
    #[must_use]
    pub fn keys(&self) -> String {
        let rule = |rule: &KeyRule| match rule.allows {
            KeyUse { reads: true, writes: true } => format!("~{}", rule.glob.text()),
            KeyUse { reads: true, .. } => format!("%R~{}", rule.glob.text()),
            KeyUse { .. } => format!("%W~{}", rule.glob.text()),
        };
        self.keys.iter().map(rule).collect::<Vec<_>>().join(" ")
    }

    /// The rules for channels.
    #[must_use]
    pub fn channels(&self) -> String {
        self.channels.iter().map(|glob| format!("&{}", glob.text())).collect::<Vec<_>>().join(" ")
    }

    /// The rules for buckets. Empty if the permissions count in all buckets.
    #[must_use]
    pub fn buckets(&self) -> String {
        match &self.buckets {
            Buckets::All => String::new(),
            Buckets::These(names, _) => {
                let rules = names.iter().map(|name| format!(" bucket={name}"));
                format!("resetbuckets{}", rules.collect::<String>())
            }
        }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reset = if self.has_all_channels() { "" } else { "resetchannels" };
        let parts = [self.keys(), reset.to_owned(), self.channels(), self.buckets(), self.commands()];
        let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        to.write_str(&parts.join(" "))
    }
}

impl Commands {
    fn add(
        &mut self,
        is_allowed: bool,
        word: &str,
        knows: &dyn Fn(&str) -> bool,
    ) -> Result<(), &'static str> {
        let is_known = match word.strip_prefix('@') {
            // The rule would have no effect, and earlier releases could not read it.
            Some(category) if is_empty_category(category) => return Ok(()),
            Some(category) => is_category(category),
            None => knows(word) || is_allowed && is_first_argument(word, knows),
        };
        if !is_known {
            return Err(UNKNOWN);
        }
        self.set(is_allowed, word);
        Ok(())
    }

    fn set(&mut self, is_allowed: bool, word: &str) {
        // Later rules replace those with the same or a narrower meaning.
        let is_inside =
            |rule: &str| rule.strip_prefix(word).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'));
        self.rules.retain(|(_, rule)| !is_inside(rule));
        self.rules.push((is_allowed, word.to_owned()));
    }

    fn allow(&self, command: &Command<'_>) -> bool {
        let rule = self.rules.iter().rev().find(|(_, word)| command.is_meant(word));
        rule.map_or(self.are_all, |(is_allowed, _)| *is_allowed)
    }
}

/// Whether a word such as `select|0` allows a command with one first argument.
fn is_first_argument(word: &str, knows: &dyn Fn(&str) -> bool) -> bool {
    word.split_once('|').is_some_and(|(name, first)| !first.is_empty() && knows(name) && !is_family(name))
}

fn key_use(letters: &str) -> Option<KeyUse> {
    let mut found = KeyUse::default();
    for letter in letters.chars() {
        let part = match letter.to_ascii_uppercase() {
            'R' => &mut found.reads,
            'W' => &mut found.writes,
            _ => return None,
        };
        if std::mem::replace(part, true) {
            return None;
        }
    }
    Some(found).filter(|found| *found != KeyUse::default())
}

fn read_glob(pattern: &str) -> Result<Glob, &'static str> {
    if pattern.contains(|letter: char| letter.is_whitespace() || letter == '\0') {
        return Err(SYNTAX);
    }
    Glob::read(pattern).map_err(|_| SYNTAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selector(rules: &str) -> Selector {
        let mut selector = Selector::default();
        for rule in rules.split(' ') {
            selector.apply(rule, &crate::is_redis_command).unwrap_or_else(|error| panic!("{rule}: {error}"));
        }
        selector
    }

    fn allows(rules: &str, name: &str, categories: &[&str], first: Option<&str>) -> bool {
        let command = Command { name, categories, first: first.map(str::as_bytes) };
        selector(rules).check(&Demand { command, bucket: None, keys: &[], channels: &[] }).is_ok()
    }

    #[test]
    fn last_rule_for_a_command_decides() {
        let get = |rules| allows(rules, "get", &["read", "string", "fast"], Some("k"));
        let expected = [
            ("+get", true),
            ("+@read", true),
            ("+@all -@read", false),
            ("+@all -@read +get", true),
            ("-get +@read", true),
        ];
        for (rules, is_allowed) in expected {
            assert_eq!(get(rules), is_allowed, "{rules}");
        }
        let config = |rules| allows(rules, "config|set", &["admin"], Some("set"));
        assert!(config("+config") && config("+config|set") && !config("+config|get"));
        assert!(!config("+config -config|set") && config("-config|set +config"));
        assert!(
            allows("+select|0", "select", &[], Some("0")) && !allows("+select|0", "select", &[], Some("1"))
        );
    }

    #[test]
    fn text_has_the_same_meaning_as_the_rules() {
        for (rules, text) in [
            ("~*", "~* resetchannels -@all"),
            ("allkeys allchannels allcommands", "~* &* +@all"),
            ("%R~a* %W~a* %R~b &c +get +set -get", "~a* %R~b resetchannels &c -@all +set -get"),
            ("~a %RW~*", "~* resetchannels -@all"),
            (
                "+cluster|migrateslots +json.get +@array",
                "resetchannels -@all +cluster|migrateslots +json.get",
            ),
            ("db=5 db=0,2", "resetchannels resetbuckets bucket=default bucket=db2 -@all"),
            ("resetdbs", "resetchannels resetbuckets -@all"),
            ("db=1 alldbs", "resetchannels -@all"),
            ("%R~* ~a %W~*", "~* resetchannels -@all"),
            ("+config|get +config bucket=orders", "resetchannels resetbuckets bucket=orders -@all +config"),
        ] {
            assert_eq!(selector(rules).to_string(), text, "{rules}");
            assert_eq!(selector(text), selector(rules), "{text}");
        }
    }

    #[test]
    fn wrong_rules_are_refused_with_the_words_of_redis() {
        let problem = |before: &str, rule: &str| {
            selector(before).apply(rule, &crate::is_redis_command).expect_err("wrong")
        };
        for rule in ["foo", "%~a", "%RR~a", "%R", "~a b", "+get|a b", "", "bucket=a/b", "db=", "db=1,x"] {
            assert!([SYNTAX, "The bucket has no valid name"].contains(&problem("resetkeys", rule)), "{rule}");
        }
        for rule in ["+nosuch", "-@nosuch", "+config|nosuch", "-get|x", "+"] {
            assert_eq!(problem("resetkeys", rule), UNKNOWN, "{rule}");
        }
        assert_eq!((problem("~*", "~a"), problem("&*", "&a")), (KEY_AFTER_ALL, CHANNEL_AFTER_ALL));
    }

    #[test]
    fn keys_need_a_pattern_for_their_use() {
        let check = |rules: &str, key: &[u8], used| {
            let command = Command { name: "get", categories: &[], first: None };
            selector(rules).check(&Demand { command, bucket: None, keys: &[(key, used)], channels: &[] })
        };
        assert_eq!(check("+get %R~a*", b"ab", KeyUse::READS), Ok(()));
        assert_eq!(check("+get %R~a*", b"ab", KeyUse::BOTH), Err(Denied::Key(b"ab".to_vec())));
        assert_eq!(check("+get %W~a*", b"ab", KeyUse::default()), Ok(()));
        assert_eq!(check("%R~a*", b"ab", KeyUse::READS), Err(Denied::Command));
    }
}
