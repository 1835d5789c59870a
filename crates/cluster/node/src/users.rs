//! Changes of the users of the client ports. The layout has the users, so every node agrees on them.
//!
//! Invariant: a change succeeds only when every member works with it, apart from those that are lost, down or stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::channels::{Inbox, Received};
use crate::internals::Internals;
use slipring_accounts::{
    Caller, DEFAULT_USER, LastAdministrator, Right, TokenLimits, User, check, current_caller,
    is_redis_command, is_user_name, keeper,
};
use slipring_model::{Error, ErrorKind, NodeId};
use slipring_peering::MemberState;
use slipring_ring::{Command, Keeper, NodeState, Record};
use slipring_tasks::{Boxed, join_all, warn_limited};
use slipring_wire::WhichMembers;
use tokio::time::Instant;

use crate::node::Node;

/// The number of attempts while other clients change the same user, and the rest before the next one.
const ATTEMPTS_MAX: usize = 10;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The layout stores no user with more bytes of rules.
const PATTERN_BYTES_MAX: usize = 64 * 1024;

/// The time that a member has to confirm a change, the time if it is not connected, and the rest between two questions.
const PATIENCE: Duration = Duration::from_secs(5);
const ABSENT_PATIENCE: Duration = Duration::from_secs(1);
const QUESTION_DELAY: Duration = Duration::from_millis(5);

/// The reason to refuse a change after which no client could undo it.
const LAST_ADMINISTRATOR: &str = "no user could log in and change users afterwards; first create another administrator with \
                                  `slipring user add NAME --admin`";

/// The users of a cluster, through one node.
pub struct Users<'n>(&'n Node);

impl Node {
    /// The users of the client ports.
    #[must_use]
    pub fn users(&self) -> Users<'_> {
        Users(self)
    }
}

/// Whether a subscriber may have a message. An event names a key, which may be outside of the user's keys.
#[must_use]
pub fn may_receive(node: &Node, caller: &Caller, channel: &[u8], message: &[u8]) -> bool {
    let Some((database, key)) = key_of_event(channel, message) else { return true };
    // The user may have changed since it subscribed.
    Internals::of(node).accounts().renew(caller, node.wall_ms()).is_some_and(|caller| {
        caller.is_free()
            || node
                .layout()
                .bucket_of_database(database)
                .is_some_and(|bucket| caller.sees_events(bucket, key))
    })
}

/// As [`Inbox::next`], without the messages that the caller of the current request may not have.
pub async fn next_permitted(node: &Node, inbox: &mut Inbox) -> Option<Received> {
    loop {
        let received = inbox.next().await?;
        if current_caller()
            .is_none_or(|caller| may_receive(node, &caller, &received.channel, &received.message))
        {
            return Some(received);
        }
    }
}

/// The database and the key that a message names, if it is an event.
fn key_of_event<'m>(channel: &'m [u8], message: &'m [u8]) -> Option<(u32, &'m [u8])> {
    let by_key = channel.strip_prefix(b"__keyspace@");
    let rest = by_key.or_else(|| channel.strip_prefix(b"__keyevent@"))?;
    let (digits, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let key = if by_key.is_some() { rest.strip_prefix(b"__:")? } else { message };
    Some((str::from_utf8(digits).ok()?.parse().ok()?, key))
}

impl Users<'_> {
    /// All users by name.
    ///
    /// # Errors
    /// `Forbidden`: the client may not see them.
    pub fn all(&self) -> Result<Arc<BTreeMap<String, Arc<User>>>, Error> {
        check(Right::Govern, None, &[], &[])?;
        Ok(Internals::of(self.0).accounts().users())
    }

    /// The latest changes that clients have made to the cluster, the oldest first.
    ///
    /// # Errors
    /// `Forbidden`: the client may not see them.
    pub fn history(&self) -> Result<Vec<Record>, Error> {
        check(Right::Govern, None, &[], &[])?;
        Ok(self.0.layout().history().to_vec())
    }

    /// Creates a user, or changes one, by rules of `ACL SETUSER`.
    ///
    /// # Errors
    /// - `Invalid`: a rule or the name is wrong.
    /// - `OutcomeUnknown`: a member has not confirmed the change.
    /// - The errors of [`Node::propose`].
    pub async fn set(&self, name: &str, rules: Vec<String>) -> Result<(), Error> {
        if !is_user_name(name) {
            return Err(invalid("Usernames can't contain spaces or null characters"));
        }
        // Each pattern is compared with all earlier ones, on a thread for which logins wait.
        let patterns: BTreeSet<&String> =
            rules.iter().filter(|rule| rule.starts_with(['~', '%', '&', '('])).collect();
        if patterns.iter().map(|rule| rule.len() + 1).sum::<usize>() > PATTERN_BYTES_MAX {
            return Err(invalid(format!(
                "a user has at most {PATTERN_BYTES_MAX} bytes of rules; nothing was done"
            )));
        }
        let own: BTreeSet<&'static str> =
            Internals::of(self.0).redis_commands().iter().map(|command| command.name).collect();
        let apply = move |user: &mut User| {
            let knows = |word: &str| is_redis_command(word) || own.contains(word);
            user.apply(rules.iter().map(String::as_str), &knows).map_err(|error| error.to_string())
        };
        self.change(name, true, apply).await?;
        self.confirm().await
    }

    /// Deletes a user and its tokens. Returns whether it existed.
    ///
    /// # Errors
    /// - `Invalid`: the user `default` cannot be deleted.
    /// - `OutcomeUnknown`: a member has not confirmed that the user is gone.
    /// - The errors of [`Node::propose`].
    pub async fn delete(&self, name: &str) -> Result<bool, Error> {
        check(Right::Govern, None, &[], &[])?;
        if name == DEFAULT_USER {
            return Err(invalid("The 'default' user cannot be removed"));
        }
        let mut attempts = 1;
        loop {
            let users = self.0.layout().users().clone();
            if !users.contains_key(name) {
                // This may repeat a deletion that a member has not confirmed.
                return self.confirm().await.map(|()| false);
            }
            if self.commit(&users, name, None, &mut attempts).await? {
                return self.confirm().await.map(|()| true);
            }
        }
    }

    /// Creates a token for a user. Returns its secret text, which nothing stores.
    ///
    /// # Errors
    /// - `Invalid`: there is no such user, or the limits are invalid.
    /// - The errors of [`Node::propose`].
    pub async fn create_token(&self, name: &str, limits: TokenLimits) -> Result<String, Error> {
        self.create(name, limits, User::create_token).await
    }

    /// Creates an access key of the S3 port for a user. Returns its id and its secret, which nothing stores.
    ///
    /// # Errors
    /// Those of [`Users::create_token`].
    pub async fn create_access_key(
        &self,
        name: &str,
        limits: TokenLimits,
    ) -> Result<(String, String), Error> {
        let lacking = || {
            Error::unavailable("access keys need the authority of the cluster, and this node has none yet")
        };
        Internals::of(self.0).access_key_secret("").ok_or_else(lacking)?;
        let (id, seed) = self.create(name, limits, User::create_access_key).await?;
        let secret = Internals::of(self.0).access_key_secret(&seed).ok_or_else(lacking)?;
        Ok((id, secret))
    }

    async fn create<R: Send + 'static>(
        &self,
        name: &str,
        limits: TokenLimits,
        add: fn(&mut User, TokenLimits, u64) -> Result<R, &'static str>,
    ) -> Result<R, Error> {
        if limits.bucket.as_ref().is_some_and(|bucket| self.0.bucket_named(bucket).is_none()) {
            return Err(invalid("there is no such bucket; `slipring bucket list` shows all"));
        }
        let now_ms = self.0.wall_ms();
        let create = move |user: &mut User| Ok(add(user, limits.clone(), now_ms)?);
        let text = self.change(name, false, create).await?;
        // An error would lose the only copy of the text. A member that lacks the token only refuses it.
        let _logged = self.confirm().await;
        Ok(text)
    }

    /// Ends a token or an access key at once. Returns whether it existed.
    ///
    /// # Errors
    /// - `OutcomeUnknown`: a member has not confirmed that the token is gone.
    /// - The errors of [`Node::propose`].
    pub async fn revoke_token(&self, id: &str) -> Result<bool, Error> {
        check(Right::Govern, None, &[], &[])?;
        let users = Internals::of(self.0).accounts().users();
        let owner = users.iter().find_map(|(name, user)| {
            let token = user.tokens().iter().find(|token| token.id == id || token.is_access_key(id))?;
            Some((name, token.id.clone()))
        });
        let Some((name, id)) = owner else { return self.confirm().await.map(|()| false) };
        let has_existed = self.change(name, false, move |user| Ok(user.revoke_token(&id))).await?;
        self.confirm().await.map(|()| has_existed)
    }

    /// Adds those of some users that the cluster lacks. The caller has checked its right.
    pub(crate) async fn add_missing(&self, users: BTreeMap<String, String>) -> Result<(), Error> {
        let mut users = Vec::from_iter(users);
        // It may be locked, so another administrator must exist before.
        users.sort_by_key(|(name, _)| name == DEFAULT_USER);
        for (name, rules) in users {
            let user = User::read(&rules).ok().filter(|_| is_user_name(&name));
            let user = user.ok_or_else(|| invalid(format!("the saved user {name} is invalid")))?;
            let mut attempts = 1;
            while let Some(known) =
                Some(self.0.layout().users().clone()).filter(|known| !known.contains_key(&name))
            {
                self.commit(&known, &name, Some((rules.clone(), user.clone())), &mut attempts).await?;
            }
        }
        Ok(())
    }

    /// Waits until every member works with the users that this node has.
    fn confirm(&self) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move {
            let layout = self.0.layout();
            let members = layout.nodes().iter().filter(|(_, entry)| entry.role.state != NodeState::Lost);
            let peers: Vec<NodeId> =
                members.map(|(node, _)| *node).filter(|node| *node != self.0.id()).collect();
            let answers = join_all(peers.iter().map(|peer| self.reaches(*peer, layout.epoch()))).await;
            let Some((late, _)) = peers.iter().zip(answers).find(|(_, has_reached)| !has_reached) else {
                return Ok(());
            };
            let late = late.short();
            warn_limited!(node = %late, "a member has not confirmed a change of users");
            let message = format!(
                "the change is stored, but node {late} has not confirmed it, and may use the earlier users until it reaches the \
             cluster again; see `slipring status`"
            );
            Err(Error::new(ErrorKind::OutcomeUnknown, message))
        })
    }

    /// Waits until a peer works with the layout of an epoch. Returns `false` if it does not say so in time.
    async fn reaches(&self, peer: NodeId, epoch: u64) -> bool {
        let (peering, began) = (&self.0.running.local.peering, Instant::now());
        loop {
            let is_absent = !peering.is_reachable(peer);
            // A node asks the layout group when it starts again. One dead node must not keep an operator from locking a user out.
            let state = self.0.member(peer).map(|member| member.state);
            if is_absent && matches!(state, Some(MemberState::Left | MemberState::Down)) {
                return true;
            }
            let left = if is_absent { ABSENT_PATIENCE } else { PATIENCE }.saturating_sub(began.elapsed());
            if left.is_zero() {
                return false;
            }
            // A node adopts the users of a layout before it names its epoch here.
            if peering.ask(peer, WhichMembers, left).await.is_ok_and(|members| members.epoch >= epoch) {
                return true;
            }
            tokio::time::sleep(QUESTION_DELAY).await;
        }
    }

    /// Changes a user, even if other clients change it at the same time.
    async fn change<R: Send + 'static>(
        &self,
        name: &str,
        creates: bool,
        edit: impl Fn(&mut User) -> Result<R, String> + Send + Sync + 'static,
    ) -> Result<R, Error> {
        check(Right::Govern, None, &[], &[])?;
        let edit = Arc::new(edit);
        let mut attempts = 1;
        loop {
            let users = self.0.layout().users().clone();
            let user = match users.get(name) {
                Some(rules) => User::read(rules).map_err(|error| invalid(error.to_string()))?,
                None if name == DEFAULT_USER => User::unrestricted(),
                None if creates => User::create().map_err(invalid)?,
                None => return Err(invalid("there is no such user; `slipring user list` shows all")),
            };
            let edit = Arc::clone(&edit);
            let edited = Internals::of(self.0).accounts().hash(move || {
                let mut user = user;
                let result = edit(&mut user)?;
                Ok::<_, String>((user.text()?, user, result))
            });
            let edited =
                edited.await.map_err(|error| Error::new(ErrorKind::Overloaded, error.to_string()))?;
            let (rules, user, result) = edited.map_err(invalid)?;
            if self.commit(&users, name, Some((rules, user)), &mut attempts).await? {
                return Ok(result);
            }
        }
    }

    /// Commits the new rules of a user, or its deletion. Returns `false` if other clients have changed `users` since, so that
    /// the caller should try again.
    fn commit<'a>(
        &'a self,
        users: &'a BTreeMap<String, String>,
        name: &'a str,
        changed: Option<(String, User)>,
        attempts: &'a mut usize,
    ) -> Boxed<'a, Result<bool, Error>> {
        Boxed::new(async move {
            let (rules, user) = changed.unzip();
            let keeper =
                keeper(users, name, user).map_err(|LastAdministrator| invalid(LAST_ADMINISTRATOR))?;
            let keeper = keeper.map(|name| Keeper { rules: users.get(&name).cloned(), name });
            let before = users.get(name).cloned();
            match self.0.commit(Command::SetUser { name: name.to_owned(), rules, before, keeper }).await {
                Err(error) if error.kind == ErrorKind::Conflict && *attempts < ATTEMPTS_MAX => {
                    *attempts += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                    if self.0.layout().users() == users { Err(error) } else { Ok(false) }
                }
                done => done.map(|_| true),
            }
        })
    }
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Invalid, message.into())
}
