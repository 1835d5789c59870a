//! All users of the layout, and the logins of clients on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use slipring_model::BucketId;
use tokio::sync::watch;

use crate::caller::{Caller, PUBLIC};
use crate::logins::{LoginError, Logins, NO_USER};
use crate::rights::Right;
use crate::tokens::{Limits, Token};
use crate::users::User;

/// The user of clients that do not log in.
pub const DEFAULT_USER: &str = "default";
/// The caller that owns the data directory of this node. No user can have this name.
const OWNER: &str = "(owner)";
/// The longest name of a user.
const NAME_BYTES_MAX: usize = 128;

/// The users, as this node knows them. The layout has them, and each new layout updates them.
pub struct Accounts {
    users: ArcSwap<BTreeMap<String, Arc<User>>>,
    /// The commands that no user may run on this node. Each change of `users` holds this lock.
    disabled: Mutex<BTreeSet<String>>,
    /// Rises with each change of a user.
    revision: AtomicU64,
    revisions: watch::Sender<u64>,
    logins: Logins,
    /// The token of the owner. Only this node knows it, and only until it stops.
    owner: OnceLock<Token>,
}

/// Whether a user can have this name.
#[must_use]
pub fn is_user_name(name: &str) -> bool {
    let is_wrong =
        |letter: char| letter.is_whitespace() || letter.is_control() || matches!(letter, ':' | '(' | ')');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(is_wrong)
}

/// Whether clients can log in as this user and change users.
fn governs(user: &Arc<User>) -> bool {
    user.can_log_in() && Caller::of(user).may(Right::Govern, None, &[], &[]).is_ok()
}

/// The reason why an access key is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyError {
    /// No enabled user has the key, or it has expired.
    Unknown,
    /// The client has not proven that it has the secret.
    Unproven,
}

/// No user could change users after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastAdministrator;

/// The user that must stay as it is during a change of another one, so that some client can always change users. `None` if
/// the change takes this permission from no user.
///
/// `rules` has the rules of all users before the change. `changed` is `None` for a deletion.
///
/// # Errors
/// [`LastAdministrator`].
pub fn keeper(
    rules: &BTreeMap<String, String>,
    name: &str,
    changed: Option<User>,
) -> Result<Option<String>, LastAdministrator> {
    let is_governor = |other: &str| match rules.get(other) {
        Some(text) => governs(&Arc::new(User::read(text).unwrap_or_default())),
        // Before its first change, this user may do everything.
        None => other == DEFAULT_USER,
    };
    if !is_governor(name) || changed.is_some_and(|user| governs(&Arc::new(user))) {
        return Ok(None);
    }
    let mut others = rules.keys().map(String::as_str).chain([DEFAULT_USER]).filter(|other| *other != name);
    others.find(|other| is_governor(other)).map(|other| Some(other.to_owned())).ok_or(LastAdministrator)
}

impl Default for Accounts {
    fn default() -> Self {
        let default = (DEFAULT_USER.to_owned(), Arc::new(User::unrestricted()));
        let users = ArcSwap::from_pointee(BTreeMap::from([default]));
        Self {
            users,
            disabled: Mutex::default(),
            revision: 1.into(),
            revisions: watch::Sender::new(1),
            logins: Logins::new(),
            owner: OnceLock::new(),
        }
    }
}

impl Accounts {
    /// Adopts the users of a layout, each with its rules. `find` looks up a bucket.
    pub fn adopt(&self, rules: &BTreeMap<String, String>, find: &dyn Fn(&str) -> Option<BucketId>) {
        let mut users = BTreeMap::new();
        for (name, text) in rules {
            // A user with unknown rules of a later release is disabled.
            let mut user = User::read(text).unwrap_or_default();
            user.find_buckets(find);
            users.insert(name.clone(), Arc::new(user));
        }
        users.entry(DEFAULT_USER.to_owned()).or_insert_with(|| Arc::new(User::unrestricted()));
        self.replace(users, &self.disabled.lock());
    }

    /// Takes commands from all present and future users, on this node alone. Its owner keeps them.
    pub fn disable(&self, commands: &BTreeSet<String>) {
        let mut disabled = self.disabled.lock();
        disabled.extend(commands.iter().cloned());
        self.replace(BTreeMap::clone(&self.users()), &disabled);
    }

    fn replace(&self, mut users: BTreeMap<String, Arc<User>>, disabled: &BTreeSet<String>) {
        let before = self.users.load();
        for (name, user) in &mut users {
            Arc::make_mut(user).deny(disabled);
            if let Some(same) = before.get(name).filter(|same| same == &user) {
                *user = Arc::clone(same);
            }
        }
        if **before != users {
            self.users.store(Arc::new(users));
            let revision = self.revision.fetch_add(1, Ordering::Release) + 1;
            self.revisions.send_replace(revision);
        }
    }

    /// A number that changes with every change of a user.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Receives each new revision.
    #[must_use]
    pub fn revisions(&self) -> watch::Receiver<u64> {
        self.revisions.subscribe()
    }

    /// All users by name.
    #[must_use]
    pub fn users(&self) -> Arc<BTreeMap<String, Arc<User>>> {
        self.users.load_full()
    }

    /// The number of failed logins on this node.
    #[must_use]
    pub fn failed_logins(&self) -> u64 {
        self.logins.failed()
    }

    /// The number of logins that this node has refused, because it was busy with others.
    #[must_use]
    pub fn busy_logins(&self) -> u64 {
        self.logins.busy()
    }

    /// Whether clients without a password may change data, the cluster or its users.
    #[must_use]
    pub fn are_open(&self) -> bool {
        self.anonymous("").is_some_and(|caller| caller.user().changes())
    }

    /// Whether a token has ended after one time and up to another, both in Unix milliseconds.
    #[must_use]
    pub fn has_ended_token(&self, after_ms: u64, now_ms: u64) -> bool {
        let users = self.users.load();
        let mut ends = users.values().flat_map(|user| user.tokens()).map(|token| token.limits.expires_at_ms);
        ends.any(|end| end.is_some_and(|end| after_ms < end && end <= now_ms))
    }

    /// The caller without a login: the user `default`, if it needs no password. `address` is that of the client.
    #[must_use]
    pub fn anonymous(&self, address: &str) -> Option<Caller> {
        let users = self.users.load();
        let user = users.get(DEFAULT_USER).filter(|user| user.is_on && user.is_open)?;
        Some(Caller::anonymous((DEFAULT_USER, user), address))
    }

    /// Logs a client in. `address` is that of the client, without its port.
    ///
    /// # Errors
    /// [`LoginError`].
    pub async fn log_in(&self, name: &str, password: &[u8], address: &str) -> Result<Caller, LoginError> {
        loop {
            let tested = self.enabled(name);
            match &tested {
                Some(user) if user.is_open => return Ok(Caller::new((name, user), None, address)),
                // There is no password to guess.
                None if self.users.load().len() == 1 && self.are_open() => {
                    self.logins.count_failure(address, NO_USER);
                    return Err(LoginError::Wrong);
                }
                _ => {}
            }
            let passwords = tested.as_deref().map(User::passwords);
            self.logins.test((name, passwords), password, address).await?;
            // If the password was removed while the test waited, the result does not count.
            if let Some(user) = self.enabled(name).filter(|user| Some(user.passwords()) == passwords) {
                return Ok(Caller::new((name, &user), None, address));
            }
        }
    }

    fn enabled(&self, name: &str) -> Option<Arc<User>> {
        self.users.load().get(name).filter(|user| user.is_on).cloned()
    }

    /// Creates the token with which the owner of the data directory has all permissions on this node. The keys in that
    /// directory give its owner the same power. `None` at a second call, or if the system returns no random bytes.
    #[must_use]
    pub fn create_owner_token(&self) -> Option<String> {
        let (token, text) = Token::create(Limits::default()).ok()?;
        self.owner.set(token).ok().map(|()| text)
    }

    /// Whether a text names a token of some user. A password may look like a token, too.
    #[must_use]
    pub fn names_token(&self, text: &str) -> bool {
        Token::id_in(text).is_some_and(|id| {
            self.users
                .load()
                .values()
                .flat_map(|user| user.tokens())
                .chain(self.owner.get())
                .any(|token| token.id == id)
        })
    }

    /// Logs a client in by the text of a token.
    ///
    /// # Errors
    /// [`LoginError::Wrong`].
    pub fn accept_token(&self, text: &str, now_ms: u64, address: &str) -> Result<Caller, LoginError> {
        if self.owner.get().is_some_and(|token| Token::id_in(text) == Some(&token.id) && token.is_of(text)) {
            return Ok(Caller::new((OWNER, &Arc::new(User::unrestricted())), None, address));
        }
        let found = Token::id_in(text).and_then(|id| {
            let users = self.users.load();
            let has = |user: &Arc<User>| user.tokens().iter().find(|token| token.id == id).cloned();
            users.iter().find_map(|(name, user)| Some(Caller::new((name, user), Some(has(user)?), address)))
        });
        let is_valid = |caller: &Caller| {
            caller.is_valid(now_ms) && caller.token().is_some_and(|token| token.is_of(text))
        };
        found.filter(is_valid).ok_or_else(|| {
            self.logins.count_failure(address, "the token is wrong, revoked or expired");
            LoginError::Wrong
        })
    }

    /// Logs a client in by an access key. If the key is valid, `has_secret` gets its seed and checks the client's proof.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn accept_access_key(
        &self,
        key_id: &str,
        now_ms: u64,
        address: &str,
        has_secret: impl FnOnce(&str) -> bool,
    ) -> Result<Caller, KeyError> {
        let users = self.users.load();
        let has = |user: &Arc<User>| user.tokens().iter().find(|token| token.is_access_key(key_id)).cloned();
        let found =
            users.iter().find_map(|(name, user)| Some(Caller::new((name, user), Some(has(user)?), address)));
        let Some(caller) = found.filter(|caller| caller.is_valid(now_ms)) else {
            self.logins.count_failure(address, "the access key is unknown, revoked or expired");
            return Err(KeyError::Unknown);
        };
        if caller.token().is_some_and(|key| has_secret(key.seed())) {
            return Ok(caller);
        }
        self.logins.count_failure(address, &format!("a signature of the user {} is wrong", caller.name()));
        Err(KeyError::Unproven)
    }

    /// The same caller with the current permissions. `None` if the user or the token is gone, disabled or expired.
    #[must_use]
    pub fn renew(&self, caller: &Caller, now_ms: u64) -> Option<Caller> {
        if matches!(caller.name(), OWNER | PUBLIC) {
            return Some(caller.clone());
        }
        if caller.is_anonymous() {
            return self.anonymous(caller.address());
        }
        let users = self.users.load();
        let user = users.get(caller.name()).filter(|user| user.is_later(caller.user()))?;
        let token = match caller.token() {
            Some(own) => Some(user.tokens().iter().find(|token| token.id == own.id)?.clone()),
            None => None,
        };
        Some(Caller::new((caller.name(), user), token, caller.address()))
            .filter(|caller| caller.is_valid(now_ms))
    }

    /// The caller after a change of its own user. It needs no new login, unless it has disabled itself.
    #[must_use]
    pub fn confirm(&self, caller: &Caller, now_ms: u64) -> Option<Caller> {
        if caller.token().is_some() || caller.name() == OWNER {
            return self.renew(caller, now_ms);
        }
        let users = self.users.load();
        let user = users.get(caller.name()).filter(|user| user.is_on && user.is_later(caller.user()))?;
        Some(Caller::new((caller.name(), user), None, caller.address()))
    }

    /// Runs work that hashes passwords. Few such works run at a time.
    ///
    /// # Errors
    /// [`LoginError::Busy`].
    pub async fn hash<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, LoginError> {
        self.logins.run(work).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts(users: &[(&str, &str)]) -> Accounts {
        let accounts = Accounts::default();
        adopt(&accounts, users);
        accounts
    }

    fn adopt(accounts: &Accounts, users: &[(&str, &str)]) {
        let users = users.iter().map(|(name, rules)| ((*name).to_owned(), (*rules).to_owned())).collect();
        accounts.adopt(&users, &|_| None);
    }

    #[test]
    fn owner_needs_the_token_of_this_node_and_no_user() {
        let (accounts, other) = (accounts(&[("default", "off")]), Accounts::default());
        let (text, foreign) =
            (accounts.create_owner_token().expect("one"), other.create_owner_token().expect("one"));
        let owner = accounts.accept_token(&text, 0, "a").expect("accepted");
        assert!(
            accounts.names_token(&text) && accounts.renew(&owner, 0).is_some_and(|owner| owner.is_free())
        );
        assert!(
            [foreign, format!("{text}0")].iter().all(|wrong| accounts.accept_token(wrong, 0, "a").is_err())
        );
        assert!(!is_user_name(owner.name()) && accounts.create_owner_token().is_none());
    }

    #[tokio::test]
    async fn deleted_or_disabled_user_is_gone_at_once() {
        let accounts = accounts(&[("ada", "on nopass +@all")]);
        let ada = accounts.log_in("ada", b"", "a").await.expect("no password is needed");
        assert!(accounts.renew(&ada, 0).is_some());
        let revision = accounts.revision();
        adopt(&accounts, &[("ada", "on nopass +@all")]);
        assert_eq!(accounts.revision(), revision, "nothing has changed");
        for users in [&[("ada", "off nopass +@all")][..], &[]] {
            adopt(&accounts, users);
            assert!(accounts.renew(&ada, 0).is_none() && accounts.revision() > revision, "{users:?}");
        }
    }

    #[test]
    fn access_key_needs_its_secret_its_user_and_its_time() {
        let accounts = Accounts::default();
        let mut user = User::read("on +@all ~*").expect("valid");
        let (id, seed) = user
            .create_access_key(Limits { expires_at_ms: Some(10), ..Limits::default() }, 0)
            .expect("created");
        let token = user.create_token(Limits::default(), 0).expect("created");
        adopt(&accounts, &[("ada", &user.to_string())]);
        let accept = |id: &str, now_ms, is_signed| {
            accounts.accept_access_key(id, now_ms, "a", |own| is_signed && own == seed).map(drop)
        };
        assert_eq!((accept(&id, 9, true), accept(&id, 9, false)), (Ok(()), Err(KeyError::Unproven)));
        assert_eq!(accept(&id, 10, true), Err(KeyError::Unknown));
        let of_token = format!("SLAK{}", Token::id_in(&token).expect("a token").to_ascii_uppercase());
        assert_eq!(accept(&of_token, 9, true), Err(KeyError::Unknown), "a token is no key");
        assert!(accounts.accept_token(&id, 9, "a").is_err(), "the public id is no token");
        user.is_on = false;
        adopt(&accounts, &[("ada", &user.to_string())]);
        assert_eq!(accept(&id, 9, true), Err(KeyError::Unknown));
    }

    #[test]
    fn token_ends_with_its_time_and_its_user() {
        let accounts = Accounts::default();
        let mut user = User::read("on +@all ~*").expect("valid");
        let text =
            user.create_token(Limits { expires_at_ms: Some(10), ..Limits::default() }, 0).expect("created");
        adopt(&accounts, &[("ada", &user.to_string())]);
        assert!(
            accounts.accept_token(&text, 9, "a").is_ok() && accounts.accept_token(&text, 10, "a").is_err()
        );
        assert!(accounts.accept_token(&text.replace('_', "-"), 9, "a").is_err());
        assert!(accounts.accept_token(text.get(..text.len() - 1).expect("text"), 9, "a").is_err());
        adopt(&accounts, &[("ada", "on +@all ~*")]);
        assert!(accounts.accept_token(&text, 9, "a").is_err());
    }

    #[test]
    fn change_of_its_own_user_keeps_a_caller_within_its_token() {
        let accounts = Accounts::default();
        let anonymous = accounts.anonymous("a").expect("an open user");
        adopt(&accounts, &[("default", "on +@all ~* &*")]);
        assert!(accounts.renew(&anonymous, 0).is_none() && accounts.confirm(&anonymous, 0).is_some());
        let mut user = User::read("on +@all ~*").expect("valid");
        let text = user.create_token(Limits { is_read_only: true, ..Limits::default() }, 0).expect("created");
        adopt(&accounts, &[("ada", &user.to_string())]);
        let robot = accounts.accept_token(&text, 0, "a").expect("valid");
        assert!(accounts.confirm(&robot, 0).is_some_and(|caller| caller.token().is_some()));
        adopt(&accounts, &[("ada", "off +@all ~*")]);
        assert!(accounts.confirm(&robot, 0).is_none());
    }

    #[test]
    fn clients_without_a_login_need_an_open_default_user() {
        assert!(accounts(&[]).are_open() && accounts(&[("ada", "off")]).are_open());
        assert!(accounts(&[("default", "on +@all ~* &*")]).anonymous("").is_none());
        let limited = accounts(&[("default", "on nopass +@read ~*")]);
        assert!(limited.anonymous("").is_some() && !limited.are_open());
        for rules in ["on nopass +@all -debug ~* &*", "on nopass +@write ~a*", "on nopass +acl"] {
            assert!(accounts(&[("default", rules)]).are_open(), "{rules}");
        }
    }

    #[test]
    fn disabled_command_stays_away_from_every_user() {
        let accounts = accounts(&[]);
        accounts.disable(&BTreeSet::from(["config".to_owned()]));
        let may_manage = |name: &str| {
            Caller::of(accounts.users().get(name).expect("a user")).may(Right::Manage, None, &[], &[]).is_ok()
        };
        assert!(!may_manage("default"));
        adopt(&accounts, &[("ada", "on +@all"), ("bob", "on (+config|set)")]);
        assert!(!["default", "ada", "bob"].into_iter().any(may_manage));
    }

    #[test]
    fn last_administrator_must_stay() {
        let root = format!("on #{} +@all", crate::passwords::sha256(b"pw"));
        let after = |users: &[(&str, &str)], name: &str, changed: Option<&str>| {
            let rules = users.iter().map(|(name, rules)| ((*name).to_owned(), (*rules).to_owned())).collect();
            keeper(&rules, name, changed.map(|rules| User::read(rules).expect("valid")))
        };
        let other = |name: &str| Ok(Some(name.to_owned()));
        for weaker in ["off +@all", "on nopass +@all -@admin"] {
            assert_eq!(after(&[], "default", Some(weaker)), Err(LastAdministrator));
        }
        let both = [("root", root.as_str()), ("weak", "on nopass +@read")];
        assert_eq!(after(&both, "default", Some("off")), other("root"));
        assert_eq!(after(&both, "root", None), other("default"));
        assert_eq!(after(&both, "weak", None), Ok(None), "it could not change users");
        let one = [("root", root.as_str()), ("default", "off")];
        assert_eq!(after(&one, "root", None), Err(LastAdministrator));
        assert_eq!(after(&one, "root", Some("on nopass +@all")), Ok(None));
    }

    #[tokio::test]
    async fn caller_does_not_become_a_later_user_of_the_same_name() {
        let text = || {
            let mut user = User::create().expect("created");
            user.apply(["on", "nopass", "+@all"], &crate::is_redis_command).expect("valid");
            user.to_string()
        };
        let (first, second) = (text(), text());
        let accounts = accounts(&[("bob", &first)]);
        let bob = accounts.log_in("bob", b"", "a").await.expect("no password is needed");
        adopt(&accounts, &[("bob", &first.replace("+@all", "+get"))]);
        assert!(accounts.renew(&bob, 0).is_some());
        adopt(&accounts, &[("bob", &second)]);
        assert!(accounts.renew(&bob, 0).is_none() && accounts.confirm(&bob, 0).is_none());
    }
}
