//! The caller of a request, and the check of its permissions.
//!
//! The HTTP port runs each request inside of [`with_caller`]. All functions of the node that serve clients then check
//! that caller, so a new route cannot forget the check. Work outside of it, such as repair, needs no permission. The
//! Redis ports check each command before it runs.

use std::future::Future;
use std::sync::{Arc, LazyLock};

use slipring_model::{BucketId, Error, ErrorKind};

use crate::rights::{Command, Demand, Denied, KeyUse, Right};
use crate::selector::Selector;
use crate::tokens::Token;
use crate::users::User;

/// The target of log lines about changes that clients ask for.
pub const AUDIT: &str = "slipring_audit";

/// The caller that reads public objects. No user can have this name.
pub(crate) const PUBLIC: &str = "(public)";

/// The writes of a key that a caller may make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WriteScope {
    /// It may add, replace and delete the value.
    Full,
    /// It may write only while the key has no value.
    AddOnly,
}

/// A user that has logged in, perhaps by a token.
#[derive(Clone, Debug)]
pub struct Caller {
    name: Arc<str>,
    user: Arc<User>,
    token: Option<Arc<Token>>,
    address: Arc<str>,
    /// Whether the client has not logged in.
    is_anonymous: bool,
}

tokio::task_local! {
    static CALLER: Caller;
}

impl Caller {
    pub(crate) fn new((name, user): (&str, &Arc<User>), token: Option<Token>, address: &str) -> Self {
        Self {
            name: name.into(),
            user: Arc::clone(user),
            token: token.map(Arc::new),
            address: address.into(),
            is_anonymous: false,
        }
    }

    /// A caller without a connection, to try the permissions of a user.
    #[must_use]
    pub fn of(user: &Arc<User>) -> Self {
        Self::new(("", user), None, "")
    }

    /// The author of a change that the node itself makes, for the history. It has no permissions.
    #[must_use]
    pub fn author(name: &str, address: &str) -> Self {
        Self::new((name, &Arc::default()), None, address)
    }

    /// A caller that may read and list. A port uses it for one request, after it has found that the data is public.
    #[must_use]
    pub fn public(address: &str) -> Self {
        static READER: LazyLock<Arc<User>> =
            LazyLock::new(|| Arc::new(User::read("on %R~* +get +scan").expect("the rules are valid")));
        Self::anonymous((PUBLIC, &READER), address)
    }

    /// The same caller without the limit to additions. `None` if it has no such limit.
    fn without_add_only(&self) -> Option<Self> {
        let mut token = self.token().filter(|token| token.limits.is_add_only)?.clone();
        token.limits.is_add_only = false;
        Some(Self { token: Some(Arc::new(token)), ..self.clone() })
    }

    /// The address of the client.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The caller without a login.
    pub(crate) fn anonymous(user: (&str, &Arc<User>), address: &str) -> Self {
        Self { is_anonymous: true, ..Self::new(user, None, address) }
    }

    /// Whether the client has not logged in.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.is_anonymous
    }

    /// The name of the user.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The user at the time of the login, or of the last renewal.
    pub(crate) fn user(&self) -> &User {
        &self.user
    }

    /// The end of the token, in Unix milliseconds.
    #[must_use]
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.token.as_ref()?.limits.expires_at_ms
    }

    /// Whether its token allows less than its user may do.
    #[must_use]
    pub fn has_limited_token(&self) -> bool {
        self.token().is_some_and(|token| token.limits.restricts())
    }

    /// Whether both callers have tokens of one user with the same limits, as a program has before and after it renews its token.
    #[must_use]
    pub fn has_token_like(&self, other: &Self) -> bool {
        let tokens = self.token().zip(other.token());
        self.name == other.name && tokens.is_some_and(|(own, other)| own.limits.allows_same(&other.limits))
    }

    pub(crate) fn token(&self) -> Option<&Token> {
        self.token.as_deref()
    }

    /// Whether the user is enabled and the token has not expired.
    pub(crate) fn is_valid(&self, now_ms: u64) -> bool {
        self.user.is_on && !self.token().is_some_and(|token| token.limits.is_over(now_ms))
    }

    /// Whether every request is allowed.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.token.is_none() && self.user.is_free()
    }

    /// Whether this caller has the same permissions as another one. Passwords do not matter.
    #[must_use]
    pub fn may_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.user, &other.user) || self.user.selectors().eq(other.user.selectors())
    }

    /// Checks a request.
    ///
    /// # Errors
    /// The need that the rules do not meet.
    pub fn check(&self, demand: &Demand<'_>) -> Result<(), Denied> {
        self.token().map_or(Ok(()), |token| token.limits.check(demand))?;
        self.user.check(demand)
    }

    /// Whether the user may see a key in a list.
    #[must_use]
    pub fn sees(&self, bucket: BucketId, key: &[u8]) -> bool {
        self.token().is_none_or(|token| token.limits.sees(bucket, key)) && self.user.sees(bucket, key)
    }

    /// Whether the user may receive the events of a key. For a user without any key, only its channels count.
    #[must_use]
    pub fn sees_events(&self, bucket: BucketId, key: &[u8]) -> bool {
        self.sees(bucket, key) || !self.user.selectors().any(Selector::has_keys)
    }

    /// Whether the user may see all keys that begin like this.
    #[must_use]
    pub fn sees_all(&self, bucket: BucketId, begin: &[u8]) -> bool {
        self.token().is_none_or(|token| token.limits.sees(bucket, begin)) && self.user.sees_all(bucket, begin)
    }

    /// Whether one selector lets the user read every key of a bucket.
    #[must_use]
    pub fn reads_all(&self, bucket: BucketId) -> bool {
        self.token().is_none_or(|token| token.limits.prefix.is_empty())
            && self.user.selectors().any(|selector| selector.reads_all(bucket))
    }

    /// The permissions in one bucket as text, for a node that runs a script of this caller. It has no password.
    #[must_use]
    pub fn permissions(&self, bucket: BucketId) -> String {
        match self.token() {
            None => self.user.within(bucket).to_string(),
            Some(token) if token.limits.sees(bucket, token.limits.prefix.as_bytes()) => {
                format!("{} {token}", self.user.within(bucket))
            }
            Some(_) => String::new(),
        }
    }

    /// A caller with these [`Caller::permissions`], in the bucket with the number 0. Invalid text allows nothing.
    #[must_use]
    pub fn with_permissions(text: &str) -> Self {
        let mut user = User::read(text).unwrap_or_default();
        user.find_buckets(&|_| Some(BucketId(0)));
        let user = Arc::new(user);
        Self::new(("", &user), user.tokens().first().cloned(), "")
    }

    /// Notes in the audit log that the user must not do something.
    pub fn note_refusal(&self, change: &str) {
        let (user, address) = (self.name(), self.address());
        tracing::warn!(target: AUDIT, user, address, change, result = "forbidden");
    }

    pub(crate) fn may(
        &self,
        right: Right,
        bucket: Option<BucketId>,
        keys: &[(&[u8], KeyUse)],
        channels: &[(&[u8], bool)],
    ) -> Result<(), Denied> {
        right.commands().iter().try_for_each(|(name, categories)| {
            let command = Command { name, categories, first: None };
            self.check(&Demand { command, bucket, keys, channels })
        })
    }
}

/// Runs the work of a request for `caller`.
pub fn with_caller<W: Future>(caller: Caller, work: W) -> impl Future<Output = W::Output> {
    CALLER.scope(caller, work)
}

/// Like [`with_caller`], for work that does not wait.
pub fn with_caller_now<R>(caller: &Caller, work: impl FnOnce() -> R) -> R {
    CALLER.sync_scope(caller.clone(), work)
}

/// Runs work of the node itself within the request of a caller. An application checks its own rights, and then uses this for the
/// keys that only it knows.
pub fn with_all_rights<R>(work: impl FnOnce() -> R) -> R {
    static NODE: LazyLock<Caller> = LazyLock::new(|| Caller::with_permissions("on allcommands allkeys"));
    if has_caller() { with_caller_now(&NODE, work) } else { work() }
}

/// Whether the current work is the request of a caller.
#[must_use]
#[inline]
pub fn has_caller() -> bool {
    CALLER.try_with(|_| ()).is_ok()
}

/// The caller of the current request, if there is one.
#[must_use]
pub fn current_caller() -> Option<Caller> {
    CALLER.try_with(Clone::clone).ok()
}

/// Checks the caller of the current request. Without a caller, the work is the node's own and is allowed.
///
/// `true` marks a pattern for channels.
///
/// # Errors
/// `Forbidden`.
pub fn check(
    right: Right,
    bucket: Option<BucketId>,
    keys: &[(&[u8], KeyUse)],
    channels: &[(&[u8], bool)],
) -> Result<(), Error> {
    let checked = CALLER.try_with(|caller| {
        let is_allowed = caller.is_free() || caller.may(right, bucket, keys, channels).is_ok();
        if !is_allowed && matches!(right, Right::Manage | Right::Govern) {
            caller.note_refusal(right.words());
        }
        if is_allowed { Ok(()) } else { Err(forbidden(caller, right)) }
    });
    checked.unwrap_or(Ok(()))
}

/// Like [`check`] for [`Right::Write`], but an add-only token passes too. With [`WriteScope::AddOnly`], the write itself must
/// test atomically that the keys have no value.
///
/// # Errors
/// `Forbidden`.
pub fn check_add(bucket: Option<BucketId>, keys: &[(&[u8], KeyUse)]) -> Result<WriteScope, Error> {
    let check_write = || check(Right::Write, bucket, keys, &[]);
    match CALLER.try_with(Caller::without_add_only) {
        Ok(Some(widened)) => with_caller_now(&widened, check_write).map(|()| WriteScope::AddOnly),
        Ok(None) | Err(_) => check_write().map(|()| WriteScope::Full),
    }
}

/// Whether the caller of the current request may see a key in a list.
#[must_use]
pub fn sees(bucket: BucketId, key: &[u8]) -> bool {
    CALLER.try_with(|caller| caller.is_free() || caller.sees(bucket, key)).unwrap_or(true)
}

fn forbidden(caller: &Caller, right: Right) -> Error {
    if right == Right::Write && caller.token().is_some_and(|token| token.limits.is_add_only) {
        let message =
            "an add-only key or token can only add blobs; nothing was changed: use one without --add-only";
        return Error::new(ErrorKind::Forbidden, message);
    }
    let message = format!(
        "the user \"{}\" must not {}; nothing was changed. `slipring user list` shows the permissions, and `slipring user \
         allow` adds some",
        caller.name(),
        right.words()
    );
    Error::new(ErrorKind::Forbidden, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(rules: &str) -> Caller {
        Caller::new(("ada", &Arc::new(User::read(rules).expect("valid"))), None, "a")
    }

    #[test]
    fn request_needs_the_rights_of_its_caller() {
        let may = |rules, right, key: &[u8], used| {
            with_caller_now(&caller(rules), || check(right, Some(BucketId(0)), &[(key, used)], &[]).is_ok())
        };
        assert!(may("+@read ~app:*", Right::Read, b"app:1", KeyUse::READS));
        assert!(!may("+@read ~app:*", Right::Read, b"other", KeyUse::READS));
        assert!(!may("+@read ~app:*", Right::Write, b"app:1", KeyUse::WRITES));
        assert!(!may("+@all -del ~*", Right::Write, b"app:1", KeyUse::WRITES), "the HTTP port could delete");
        assert!(may("+set +del ~*", Right::Write, b"app:1", KeyUse::WRITES));
        assert!(!may("+@all -@admin ~*", Right::Manage, b"", KeyUse::default()));
    }

    #[test]
    fn add_only_token_passes_no_other_check_of_a_change() {
        let token = format!("token={},{},add-only,prefix=app/", "0".repeat(12), "0".repeat(64));
        let bucket = Some(BucketId(0));
        let add = |key: &[u8]| check_add(bucket, &[(key, KeyUse::WRITES)]).ok();
        let adder = Caller::with_permissions(&format!("on ~* +@all {token}"));
        assert!(adder.permissions(BucketId(0)).ends_with(&token));
        with_caller_now(&adder, || {
            assert_eq!(add(b"app/1"), Some(WriteScope::AddOnly));
            assert_eq!(add(b"other"), None);
            for right in [Right::Write, Right::Clear, Right::Manage, Right::Govern] {
                assert!(check(right, bucket, &[], &[]).is_err(), "{right:?}");
            }
        });
        let reader = Caller::with_permissions(&format!("on ~* +@read {token}"));
        assert_eq!(with_caller_now(&reader, || add(b"app/1")), None);
    }

    #[test]
    fn work_of_the_node_needs_no_permission() {
        assert_eq!(check(Right::Manage, None, &[], &[]), Ok(()));
        assert!(sees(BucketId(0), b"key"));
    }
}
