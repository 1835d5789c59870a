//! Changes of the users of the client ports. The layout has the users, so every node agrees on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slipring_accounts::{
    DEFAULT_USER, LastAdministrator, Right, TokenLimits, User, check, is_redis_command, is_user_name, keeper,
};
use slipring_model::{Error, ErrorKind};
use slipring_ring::{Command, Keeper, Record};

use crate::node::Node;

/// The number of attempts while other clients change the same user, and the rest before the next one.
const ATTEMPTS_MAX: usize = 10;
const REST: Duration = Duration::from_millis(50);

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

impl Users<'_> {
    /// All users by name.
    ///
    /// # Errors
    /// `Forbidden`: the client may not see them.
    pub fn all(&self) -> Result<Arc<BTreeMap<String, Arc<User>>>, Error> {
        check(Right::Govern, None, &[], &[])?;
        Ok(self.0.accounts().users())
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
    /// - The errors of [`Node::propose`].
    pub async fn set(&self, name: &str, rules: Vec<String>) -> Result<(), Error> {
        if !is_user_name(name) {
            return Err(invalid("Usernames can't contain spaces or null characters"));
        }
        let own: BTreeSet<&'static str> =
            self.0.redis_commands().iter().map(|command| command.name).collect();
        let apply = move |user: &mut User| {
            let knows = |word: &str| is_redis_command(word) || own.contains(word);
            user.apply(rules.iter().map(String::as_str), &knows).map_err(|error| error.to_string())
        };
        self.change(name, true, apply).await
    }

    /// Deletes a user and its tokens. Returns whether it existed.
    ///
    /// # Errors
    /// - `Invalid`: the user `default` cannot be deleted.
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
                return Ok(false);
            }
            if self.commit(&users, name, None, &mut attempts).await? {
                return Ok(true);
            }
        }
    }

    /// Creates a token for a user. Returns its secret text, which nothing stores.
    ///
    /// # Errors
    /// - `Invalid`: there is no such user, or the limits are invalid.
    /// - The errors of [`Node::propose`].
    pub async fn create_token(&self, name: &str, limits: TokenLimits) -> Result<String, Error> {
        if limits.bucket.as_ref().is_some_and(|bucket| self.0.bucket_named(bucket).is_none()) {
            return Err(invalid("there is no such bucket; `slipring bucket list` shows all"));
        }
        let now_ms = self.0.wall_ms();
        let create = move |user: &mut User| Ok(user.create_token(limits.clone(), now_ms)?);
        self.change(name, false, create).await
    }

    /// Ends a token at once. Returns whether it existed.
    ///
    /// # Errors
    /// The errors of [`Node::propose`].
    pub async fn revoke_token(&self, id: &str) -> Result<bool, Error> {
        check(Right::Govern, None, &[], &[])?;
        let users = self.0.accounts().users();
        let owner = users.iter().find(|(_, user)| user.tokens().iter().any(|token| token.id == id));
        let Some((name, _)) = owner else { return Ok(false) };
        let id = id.to_owned();
        self.change(name, false, move |user| Ok(user.revoke_token(&id))).await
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
            let edited = self.0.accounts().hash(move || {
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
    async fn commit(
        &self,
        users: &BTreeMap<String, String>,
        name: &str,
        changed: Option<(String, User)>,
        attempts: &mut usize,
    ) -> Result<bool, Error> {
        let (rules, user) = changed.unzip();
        let keeper = keeper(users, name, user).map_err(|LastAdministrator| invalid(LAST_ADMINISTRATOR))?;
        let keeper = keeper.map(|name| Keeper { rules: users.get(&name).cloned(), name });
        let before = users.get(name).cloned();
        match self.0.commit(Command::SetUser { name: name.to_owned(), rules, before, keeper }).await {
            Err(error) if error.kind == ErrorKind::Conflict && *attempts < ATTEMPTS_MAX => {
                *attempts += 1;
                tokio::time::sleep(REST).await;
                if self.0.layout().users() == users { Err(error) } else { Ok(false) }
            }
            done => done.map(|_| true),
        }
    }
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Invalid, message.into())
}
