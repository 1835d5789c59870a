//! A user: the switch, the passwords, the permissions and the tokens.
//!
//! The rules are those of `ACL SETUSER` in Redis. The text of a user consists of such rules, and the layout stores it.

use std::collections::BTreeSet;
use std::fmt;

use slipring_model::{BucketId, planted};

use crate::passwords::{Password, random, sha256};
use crate::rights::{Demand, Denied};
use crate::selector::{SYNTAX, Selector};
use crate::tokens::{Limits, Token};

/// The most passwords, tokens and selectors of one user.
const PASSWORDS_MAX: usize = 8;
const TOKENS_MAX: usize = 100;
const SELECTORS_MAX: usize = 32;
/// The rule with the identity of a user, and its random bytes.
const BIRTH: &str = "birth=";
const BIRTH_BYTES: usize = 6;

/// A user. By default, without permissions and disabled.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct User {
    /// Whether clients can log in.
    pub is_on: bool,
    /// Whether any password is accepted.
    pub is_open: bool,
    passwords: Vec<Password>,
    root: Selector,
    selectors: Vec<Selector>,
    tokens: Vec<Token>,
    /// Distinguishes this user from a deleted one with the same name. Empty for the user `default`.
    birth: String,
}

/// A rule that cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// One rule is wrong. Passwords are left out.
    #[error("Error in ACL SETUSER modifier '{rule}': {problem}")]
    Rule {
        /// The rule.
        rule: String,
        /// The problem with it.
        problem: &'static str,
    },
    /// A parenthesis is not closed.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    Unmatched(String),
}

impl User {
    /// The user of clients that do not log in, before any change.
    #[must_use]
    pub fn unrestricted() -> Self {
        Self::read("on nopass ~* &* +@all").expect("the rules are valid")
    }

    /// A new user, disabled and without permissions.
    ///
    /// # Errors
    /// The system returns no random bytes.
    pub fn create() -> Result<Self, &'static str> {
        Ok(Self { birth: random::<BIRTH_BYTES>()?, ..Self::default() })
    }

    /// Whether this is the same user after some changes, not another one with the same name.
    pub(crate) fn is_later(&self, before: &Self) -> bool {
        self.birth == before.birth
    }

    /// The text from which [`User::read`] makes the same user.
    ///
    /// # Errors
    /// There is no such text.
    pub fn text(&self) -> Result<String, &'static str> {
        let text = self.to_string();
        let is_same = Self::read(&text).as_ref() == Ok(self);
        if is_same { Ok(text) } else { Err("These rules cannot be stored") }
    }

    /// The rules for an ACL file of Redis or Valkey, without tokens and hashes of Argon2id. `number_of` returns the database of a
    /// bucket.
    #[must_use]
    pub fn portable_rules(&self, number_of: &dyn Fn(&str) -> Option<u32>) -> String {
        let mut rules = vec![if self.is_on { "on" } else { "off" }.to_owned()];
        if self.is_open {
            rules.push("nopass".to_owned());
        }
        let hashes = self.passwords.iter().filter(|password| matches!(password, Password::Sha256(_)));
        rules.extend(hashes.map(|password| format!("#{}", password.text())));
        rules.push(self.root.portable_rules(number_of));
        rules.extend(
            self.selectors.iter().map(|selector| format!("({})", selector.portable_rules(number_of))),
        );
        rules.join(" ")
    }

    /// Reads the text of a user.
    ///
    /// # Errors
    /// A rule is wrong.
    pub fn read(text: &str) -> Result<Self, RuleError> {
        let mut user = Self::default();
        user.apply(text.split_whitespace(), &|_| true)?;
        Ok(user)
    }

    /// Applies rules in their order. `knows` tells whether a command exists. Takes long if a rule contains a password.
    ///
    /// # Errors
    /// A rule is wrong. The user has then some of the changes, and must not be used.
    pub fn apply<'r>(
        &mut self,
        rules: impl IntoIterator<Item = &'r str>,
        knows: &dyn Fn(&str) -> bool,
    ) -> Result<(), RuleError> {
        let mut rules = rules.into_iter();
        while let Some(rule) = rules.next() {
            let mut whole = rule.to_owned();
            while whole.starts_with('(') && !whole.ends_with(')') {
                let next = rules.next().ok_or_else(|| RuleError::Unmatched(rule.to_owned()))?;
                whole = format!("{whole} {next}");
            }
            self.apply_one(&whole, knows)
                .map_err(|problem| RuleError::Rule { rule: shown(&whole).to_owned(), problem })?;
        }
        Ok(())
    }

    fn apply_one(&mut self, rule: &str, knows: &dyn Fn(&str) -> bool) -> Result<(), &'static str> {
        match rule.to_ascii_lowercase().as_str() {
            "on" => self.is_on = true,
            "off" => self.is_on = false,
            "nopass" => (self.is_open, self.passwords) = (true, Vec::new()),
            "resetpass" => (self.is_open, self.passwords) = (false, Vec::new()),
            "clearselectors" => self.selectors.clear(),
            "reset" => *self = Self { birth: std::mem::take(&mut self.birth), ..Self::default() },
            // Dumped values are always checked.
            "sanitize-payload" | "skip-sanitize-payload" => {}
            _ => return self.apply_secret(rule, knows),
        }
        Ok(())
    }

    fn apply_secret(&mut self, rule: &str, knows: &dyn Fn(&str) -> bool) -> Result<(), &'static str> {
        let rest = rule.get(1..).unwrap_or_default();
        match rule.bytes().next() {
            Some(b'>') if self.passwords.iter().any(|known| known.is_of(rest.as_bytes())) => {
                self.is_open = false;
                Ok(())
            }
            Some(b'>') => self.add_password(Password::hash(rest)?),
            Some(b'#') => self.add_password(Password::read(rest)?),
            Some(b'<') => self.remove_password(|known| known.accepts(rest.as_bytes())),
            Some(b'!') => self.remove_password(|known| known.is_named_by(rest)),
            Some(b'(') => {
                let mut selector = Selector::default();
                let inside = rest.strip_suffix(')').ok_or(SYNTAX)?;
                // The text of the user would end the selector there.
                if inside.split_whitespace().any(|rule| rule.ends_with(')')) {
                    return Err(SYNTAX);
                }
                inside.split_whitespace().try_for_each(|rule| selector.apply(rule, knows))?;
                self.selectors.push(selector);
                if self.selectors.len() > SELECTORS_MAX {
                    Err("A user has at most 32 selectors")
                } else {
                    Ok(())
                }
            }
            Some(b't') if rule.starts_with("token=") => {
                let token = rule.strip_prefix("token=").and_then(Token::read).ok_or(SYNTAX)?;
                self.add_token(token)
            }
            Some(b'b') if rule.starts_with(BIRTH) => {
                let birth = rule.strip_prefix(BIRTH).unwrap_or_default();
                let is_valid =
                    birth.len() == 2 * BIRTH_BYTES && birth.bytes().all(|digit| digit.is_ascii_hexdigit());
                birth.clone_into(&mut self.birth);
                if is_valid { Ok(()) } else { Err(SYNTAX) }
            }
            _ => self.root.apply(rule, knows),
        }
    }

    fn add_password(&mut self, password: Password) -> Result<(), &'static str> {
        self.is_open = false;
        if !self.passwords.contains(&password) {
            self.passwords.push(password);
        }
        if self.passwords.len() > PASSWORDS_MAX { Err("A user has at most 8 passwords") } else { Ok(()) }
    }

    fn remove_password(&mut self, is_meant: impl Fn(&Password) -> bool) -> Result<(), &'static str> {
        // One password may be there with both kinds of hash.
        let before = self.passwords.len();
        self.passwords.retain(|known| !is_meant(known));
        let is_found = self.passwords.len() < before;
        if is_found {
            Ok(())
        } else {
            Err("The password you are trying to remove from the user does not exist")
        }
    }

    fn add_token(&mut self, token: Token) -> Result<(), &'static str> {
        self.tokens.retain(|known| known.id != token.id);
        self.tokens.push(token);
        if self.tokens.len() > TOKENS_MAX {
            Err("A user has at most 100 tokens; revoke some")
        } else {
            Ok(())
        }
    }

    /// Creates a token for this user, and forgets tokens that have expired. Returns its secret text.
    ///
    /// # Errors
    /// A sentence that tells the reason.
    pub fn create_token(&mut self, limits: Limits, now_ms: u64) -> Result<String, &'static str> {
        self.tokens.retain(|token| !token.limits.is_over(now_ms));
        let (token, text) = Token::create(limits)?;
        self.add_token(token).map(|()| text)
    }

    /// Creates an access key for this user, and forgets tokens that have expired. Returns its id, and the seed of its secret.
    ///
    /// # Errors
    /// A sentence that tells the reason.
    pub fn create_access_key(
        &mut self,
        limits: Limits,
        now_ms: u64,
    ) -> Result<(String, String), &'static str> {
        self.tokens.retain(|token| !token.limits.is_over(now_ms));
        let (token, key) = Token::create_access_key(limits)?;
        self.add_token(token).map(|()| key)
    }

    /// Removes a token. Returns whether the user had it.
    pub fn revoke_token(&mut self, id: &str) -> bool {
        let before = self.tokens.len();
        // Planted bug: a revoked token of a user still logs clients in.
        self.tokens.retain(|token| token.id != id || planted("KeepUserToken"));
        self.tokens.len() < before
    }

    /// The tokens, with the access keys.
    #[must_use]
    pub fn tokens(&self) -> &[Token] {
        &self.tokens
    }

    /// The hashes of the passwords.
    pub fn password_hashes(&self) -> impl Iterator<Item = &str> {
        self.passwords.iter().map(Password::text)
    }

    pub(crate) fn passwords(&self) -> &[Password] {
        &self.passwords
    }

    /// The permissions outside of parentheses, then those of each parenthesis.
    pub fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Takes commands away, in each selector. Their names must be in lower case.
    pub fn deny(&mut self, commands: &BTreeSet<String>) {
        for selector in std::iter::once(&mut self.root).chain(&mut self.selectors) {
            for command in commands {
                selector.deny(command);
            }
        }
    }

    /// Whether clients can log in, with a password or without one.
    pub(crate) fn can_log_in(&self) -> bool {
        self.is_on && (self.is_open || !self.passwords.is_empty())
    }

    /// Whether the user could change data, the cluster or its users.
    pub(crate) fn changes(&self) -> bool {
        self.selectors().any(Selector::changes)
    }

    /// Whether the user may do everything.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.root.is_free()
    }

    /// Checks a request.
    ///
    /// # Errors
    /// The need that the closest selector does not meet.
    pub fn check(&self, demand: &Demand<'_>) -> Result<(), Denied> {
        let mut closest = Denied::Command;
        for selector in self.selectors() {
            match selector.check(demand) {
                Ok(()) => return Ok(()),
                Err(denied) => closest = closest.max(denied),
            }
        }
        Err(closest)
    }

    pub(crate) fn sees(&self, bucket: BucketId, key: &[u8]) -> bool {
        self.selectors().any(|selector| selector.sees(bucket, key))
    }

    pub(crate) fn sees_all(&self, bucket: BucketId, begin: &[u8]) -> bool {
        self.selectors().any(|selector| selector.sees_all(bucket, begin))
    }

    /// A user without secrets, with those permissions that count in a bucket. They count in every bucket then.
    pub(crate) fn within(&self, bucket: BucketId) -> Self {
        let selectors = self.selectors.iter().filter_map(|selector| selector.within(bucket)).collect();
        Self { root: self.root.within(bucket).unwrap_or_default(), selectors, ..Self::default() }
    }

    /// Looks up the buckets that the rules name.
    pub(crate) fn find_buckets(&mut self, find: &dyn Fn(&str) -> Option<BucketId>) {
        self.root.find_buckets(find);
        self.selectors.iter_mut().for_each(|selector| selector.find_buckets(find));
        for token in &mut self.tokens {
            token.limits.bucket_id = token.limits.bucket.as_deref().and_then(find);
        }
    }
}

impl fmt::Display for User {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(if self.is_on { "on" } else { "off" })?;
        if self.is_open {
            to.write_str(" nopass")?;
        }
        self.passwords.iter().try_for_each(|password| write!(to, " #{}", password.text()))?;
        write!(to, " {}", self.root)?;
        self.selectors.iter().try_for_each(|selector| write!(to, " ({selector})"))?;
        self.tokens.iter().try_for_each(|token| write!(to, " {token}"))?;
        if self.birth.is_empty() { Ok(()) } else { write!(to, " {BIRTH}{}", self.birth) }
    }
}

/// A rule as text. A password that is not UTF-8 becomes its SHA-256 hash. `None` for other rules that are no text.
#[must_use]
pub fn rule_as_text(rule: &[u8]) -> Option<String> {
    match (std::str::from_utf8(rule), rule.split_first()) {
        (Ok(text), _) => Some(text.to_owned()),
        (_, Some((b'>', password))) => Some(format!("#{}", sha256(password))),
        (_, Some((b'<', password))) => Some(format!("!{}", sha256(password))),
        _ => None,
    }
}

/// A rule in an error message. Passwords and hashes are left out.
fn shown(rule: &str) -> &str {
    match rule.bytes().next() {
        Some(b'>' | b'<' | b'#' | b'!') => rule.get(..1).unwrap_or_default(),
        _ if rule.starts_with("token=") => "token=",
        _ => rule,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::is_redis_command;
    use crate::rights::{Command, KeyUse};

    const SHA: &str = "#30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4";

    fn changed(before: &str, rules: &str) -> Result<String, String> {
        let mut user = User::read(before).expect("valid");
        user.apply(rules.split(' '), &is_redis_command).map_err(|error| error.to_string())?;
        Ok(user.to_string())
    }

    #[test]
    fn user_is_written_as_redis_writes_it() {
        for (rules, text) in [
            ("on ~a* %R~b* +get &ch*", "on ~a* %R~b* resetchannels &ch* -@all +get"),
            ("nopass allkeys", "off nopass ~* resetchannels -@all"),
            (
                "(~a +get) (%W~b +set)",
                "off resetchannels -@all (~a resetchannels -@all +get) (%W~b resetchannels -@all +set)",
            ),
            ("(~a +get) clearselectors", "off resetchannels -@all"),
            ("on nopass +@all reset", "off resetchannels -@all"),
        ] {
            assert_eq!(changed("", rules).as_deref(), Ok(text), "{rules}");
            assert_eq!(changed(text, "sanitize-payload").as_deref(), Ok(text), "{text}");
        }
        assert_eq!(User::unrestricted().to_string(), "on nopass ~* &* +@all");
    }

    #[test]
    fn portable_rules_omit_what_only_slipring_knows() {
        let mut user = User::create().expect("created");
        let rules = format!("on >own {SHA} ~* +get +slipring.acks bucket=jobs (+set bucket=gone)");
        user.apply(rules.split(' '), &is_redis_command).expect("valid");
        assert_eq!(
            user.portable_rules(&|name| (name == "jobs").then_some(3)),
            format!("on {SHA} ~* resetchannels -@all +get db=3 (resetchannels -@all +set resetdbs)")
        );
    }

    #[test]
    fn passwords_are_added_and_removed() {
        let with = changed("nopass", &format!("{SHA} on")).expect("valid");
        assert_eq!(with, format!("on {SHA} resetchannels -@all"));
        assert_eq!(changed(&with, "<pw").as_deref(), Ok("on resetchannels -@all"));
        assert_eq!(changed(&with, &SHA.replace('#', "!")).as_deref(), Ok("on resetchannels -@all"));
        assert!(changed("", ">secret").expect("valid").contains(" #$argon2id$"));
    }

    #[test]
    fn password_is_removed_in_any_form() {
        let other = changed("", ">other").expect("valid");
        for added in [">pw".to_owned(), format!(">pw {SHA}"), format!("{SHA} >pw")] {
            let with = changed(&other, &added).expect("valid");
            for removal in ["<pw", &SHA.replace('#', "!")] {
                assert_eq!(changed(&with, removal).as_ref(), Ok(&other), "{added} {removal}");
            }
        }
    }

    #[test]
    fn error_shows_the_rule_and_no_password() {
        let error = |rules| changed("", rules).expect_err("wrong");
        assert_eq!(
            error("+nosuch"),
            "Error in ACL SETUSER modifier '+nosuch': Unknown command or category name in ACL"
        );
        assert_eq!(error("(on)"), "Error in ACL SETUSER modifier '(on)': Syntax error");
        assert_eq!(error("(~a +get"), "Unmatched parenthesis in acl selector starting at '(~a'.");
        assert!(!error("<secret").contains("secret") && !error("#secret").contains("secret"));
    }

    #[test]
    fn text_of_a_user_keeps_its_identity() {
        let mut user = User::create().expect("created");
        user.apply(["on", "+get", "reset"], &is_redis_command).expect("valid");
        let read = User::read(&user.text().expect("a text")).expect("valid");
        assert!(read.is_later(&user) && !read.is_later(&User::create().expect("created")));
        let token = format!("token=0123456789ab,{},prefix=a", "0".repeat(64));
        assert!(user.apply([token.as_str()], &is_redis_command).is_ok());
        for rule in ["+get|a b", &format!("{token} b")] {
            assert!(user.apply([rule], &is_redis_command).is_err(), "{rule}");
        }
    }

    #[test]
    fn one_selector_must_allow_the_whole_request() {
        let user = User::read("on ~a +get (~b +set)").expect("valid");
        let check = |name, key: &[u8]| {
            let command = Command { name, categories: &[], first: None };
            user.check(&Demand { command, bucket: None, keys: &[(key, KeyUse::BOTH)], channels: &[] })
        };
        assert_eq!((check("get", b"a"), check("set", b"b")), (Ok(()), Ok(())));
        assert_eq!(check("get", b"b"), Err(Denied::Key(b"b".to_vec())));
        assert_eq!(check("del", b"a"), Err(Denied::Command));
    }

    proptest! {
        #[test]
        fn any_rules_are_refused_or_survive_their_text(
            rules in prop::collection::vec("[~%&+@()#a-z*RW|=, -]{0,12}|on|reset|\\+get|\\+@read|~a\\*|\\(~b|\\+set\\)", 0..6)
        ) {
            let mut user = User::default();
            if user.apply(rules.iter().map(String::as_str), &is_redis_command).is_ok() {
                prop_assert_eq!(User::read(&user.to_string()), Ok(user));
            }
        }
    }
}
