//! Commands for users, their tokens, and the history of the cluster.

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use slipring_client::credentials::new_password;
use slipring_client::grammar::{FILE, LIFE};
use slipring_client::output::{note, say};
use slipring_ring::Record;

use super::{Client, at, escape, items, plain, plain_time, table, time};

#[derive(Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user with a password. By default it reads and writes all keys, and cannot change the cluster.
    Add {
        name: String,
        #[command(flatten)]
        permissions: Permissions,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Change the password of a user. Its connections remain.
    Passwd {
        name: String,
        /// Keep the present passwords too. Once all clients have the new one, set it again without --add.
        #[arg(long)]
        add: bool,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Change the permissions of a user, by rules as in ACL SETUSER of Redis.
    #[command(after_help = RULES)]
    Allow {
        name: String,
        #[arg(required = true, allow_hyphen_values = true, value_parser = rule)]
        rules: Vec<String>,
    },
    /// Allow logins of a user again.
    Enable { name: String },
    /// Refuse logins of a user, and end its connections on all nodes.
    Disable { name: String },
    /// Delete a user with its tokens and access keys, and end its connections on all nodes.
    Delete { name: String },
    /// List the users and their permissions.
    List,
    /// Print the users as an ACL file for Redis or Valkey, and name what that file lacks.
    Export,
    /// Create a token, with which a program acts for a user. Prints it once: no node stores its text.
    Token {
        name: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// List the tokens of all users.
    Tokens,
    /// Create an access key, with which an S3 client acts for a user. Prints its secret once.
    Key {
        name: String,
        #[command(flatten)]
        limits: Limits,
    },
    /// List the access keys of all users.
    Keys,
    /// End a token or an access key on all nodes.
    Revoke {
        /// The id, which `slipring user tokens` or `slipring user keys` shows.
        id: String,
    },
}

const RULES: &str = "\
Rules, which apply in this order:
  ~app:*  %R~app:*  %W~app:*  allkeys  resetkeys       keys to use, to read or to write
  +get  -flushall  +@read  -@dangerous  allcommands    commands and categories (ACL CAT lists them)
  &news.*  allchannels  resetchannels                  channels
  bucket=orders  allbuckets                            buckets; by default, all of them
  on  off  reset                                       logins; all rules

Example: slipring user allow reports resetkeys ~sales:* -@all +@read";

/// The permissions of a new user.
#[derive(Args)]
pub(crate) struct Permissions {
    /// Allow everything, also changes of the cluster and of users.
    #[arg(long, conflicts_with_all = ["read_only", "bucket", "prefix"])]
    admin: bool,
    /// Allow only reads.
    #[arg(long)]
    read_only: bool,
    /// Allow only this bucket, and no channels but those of --prefix. May be repeated.
    #[arg(long)]
    bucket: Vec<String>,
    /// Allow only keys and channels that begin like this. May be repeated.
    #[arg(long)]
    prefix: Vec<String>,
}

/// The source of a new password. Without an option, a prompt or the first line of the input.
#[derive(Args)]
pub(crate) struct NewPassword {
    /// A file with the new password.
    #[arg(long, value_name = "FILE", value_parser = FILE)]
    new_password_file: Option<PathBuf>,
}

/// The limits of a token or an access key.
#[derive(Args)]
pub(crate) struct Limits {
    /// The time until it ends, such as 12h or 30d.
    #[arg(long, value_name = "TIME", value_parser = LIFE)]
    expires: Option<u64>,
    /// Allow only this bucket.
    #[arg(long)]
    bucket: Option<String>,
    /// Allow only keys that begin like this.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Allow only reads.
    #[arg(long)]
    read_only: bool,
    /// Allow only reads and new blobs. It cannot replace or delete a blob, or change other data.
    #[arg(long, conflicts_with = "read_only")]
    add_only: bool,
}

/// Rules may begin with a hyphen, so an option after them would pass for one, and the command would go to another node.
fn rule(word: &str) -> Result<String, &'static str> {
    if word.starts_with("--") {
        Err("put the options before the name of the user")
    } else {
        Ok(word.to_owned())
    }
}

impl Permissions {
    fn rules(&self) -> Vec<String> {
        if self.admin {
            return ["allkeys", "allchannels", "allcommands"].map(str::to_owned).to_vec();
        }
        let sign = if self.read_only { "%R~" } else { "~" };
        let keys = self.prefix.iter().map(|prefix| format!("{sign}{}*", quoted(prefix)));
        let keys: Vec<_> = if self.prefix.is_empty() { vec![format!("{sign}*")] } else { keys.collect() };
        let commands: &[&str] = match self.read_only {
            // Clients of clusters ask for the slots first.
            true => &[
                "+@read",
                "+@connection",
                "+subscribe",
                "+psubscribe",
                "+ssubscribe",
                "-@dangerous",
                "+cluster|slots",
                "+cluster|shards",
                "+cluster|nodes",
                "+function|list",
            ],
            false => &["+@all", "-@admin", "-@dangerous"],
        };
        let buckets = self.bucket.iter().map(|name| format!("bucket={name}"));
        // Functions and cached scripts serve all users of a bucket.
        let shared: &[&str] = match self.read_only || self.prefix.is_empty() {
            true => &[],
            false => &[
                "-function|load",
                "-function|restore",
                "-function|delete",
                "-function|flush",
                "-script|flush",
            ],
        };
        // Redis counts INFO as dangerous, but many libraries begin with it.
        let commands = commands.iter().chain(&["+info"]).chain(shared).map(|rule| (*rule).to_owned());
        keys.into_iter().chain(self.channel_rules()).chain(buckets).chain(commands).collect()
    }

    /// Channels belong to no bucket, so only a prefix can tell the channels of a limited user from those of others.
    fn channel_rules(&self) -> Vec<String> {
        if self.prefix.is_empty() && self.bucket.is_empty() {
            return vec!["allchannels".to_owned()];
        }
        let prefixes = self.prefix.iter().filter(|prefix| !prefix.is_empty());
        prefixes.map(|prefix| format!("&{}*", quoted(prefix))).collect()
    }
}

/// A prefix in a pattern, in which special characters stand for themselves.
fn quoted(prefix: &str) -> String {
    prefix
        .chars()
        .flat_map(|letter| "*?[\\".contains(letter).then_some('\\').into_iter().chain([letter]))
        .collect()
}

/// The requests about users of the client ports.
pub(crate) struct Users<'c>(pub(crate) &'c Client);

impl Users<'_> {
    pub(crate) fn run(&self, command: &UserCommand) -> anyhow::Result<()> {
        match command {
            UserCommand::Add { name, permissions, password } => {
                if self.users()?.iter().any(|user| at(user, "/name") == name.as_str()) {
                    bail!(
                        "there is a user \"{name}\" already; change it with `slipring user passwd` or `allow`"
                    );
                }
                let password = new_password(name, password.new_password_file.as_deref())?;
                let login = ["reset".to_owned(), "on".to_owned(), format!(">{password}")];
                self.set_user(name, login.into_iter().chain(permissions.rules()).collect())
            }
            UserCommand::Passwd { name, add, password } => {
                self.check_user(name)?;
                let password = new_password(name, password.new_password_file.as_deref())?;
                let reset = (!add).then(|| "resetpass".to_owned());
                self.set_user(name, reset.into_iter().chain([format!(">{password}")]).collect())
            }
            UserCommand::Allow { name, rules } => {
                self.check_user(name)?;
                self.set_user(name, rules.clone())
            }
            UserCommand::Enable { name } => {
                self.check_user(name)?;
                self.set_user(name, vec!["on".to_owned()])
            }
            UserCommand::Disable { name } => {
                self.check_user(name)?;
                self.set_user(name, vec!["off".to_owned()])
            }
            UserCommand::Delete { name } => {
                self.0.done(&self.0.ask("DELETE", &format!("/v1/users/{}", escape(name)), None)?)
            }
            UserCommand::List => self.list_users(),
            UserCommand::Export => self.export(),
            UserCommand::Token { name, limits } => self.create_token(name, limits),
            UserCommand::Tokens => self.list_tokens("/tokens"),
            UserCommand::Key { name, limits } => self.create_key(name, limits),
            UserCommand::Keys => self.list_tokens("/access_keys"),
            UserCommand::Revoke { id } => {
                self.0.done(&self.0.ask("DELETE", &format!("/v1/tokens/{}", escape(id)), None)?)
            }
        }
    }

    fn users(&self) -> anyhow::Result<Vec<Value>> {
        let answer = self.0.ask_json("GET", "/v1/users", None)?;
        Ok(at(&answer, "/users").as_array().cloned().unwrap_or_default())
    }

    /// Fails if there is no such user, because a change would create it.
    fn check_user(&self, name: &str) -> anyhow::Result<()> {
        match self.users()?.iter().any(|user| at(user, "/name") == name) {
            true => Ok(()),
            false => bail!("there is no user \"{name}\"; `slipring user list` shows all"),
        }
    }

    fn set_user(&self, name: &str, rules: Vec<String>) -> anyhow::Result<()> {
        let body = json!({ "rules": rules }).to_string();
        self.0.done(&self.0.ask_with_json("PUT", &format!("/v1/users/{}", escape(name)), body.as_bytes())?)
    }

    fn list_users(&self) -> anyhow::Result<()> {
        let users = self.users()?;
        let mut table = table(&["name", "logins", "passwords", "tokens", "permissions"]);
        for user in &users {
            let logins = match (at(user, "/is_enabled"), at(user, "/needs_password")) {
                (Value::Bool(true), Value::Bool(false)) => "WITHOUT PASSWORD",
                (Value::Bool(true), _) => "enabled",
                _ => "disabled",
            };
            let tokens = at(user, "/tokens").as_array().map_or(0, Vec::len).to_string();
            let permissions = at(user, "/permissions").as_array().into_iter().flatten().map(plain);
            let permissions = permissions.collect::<Vec<_>>().join("\n");
            let cells = [
                plain(at(user, "/name")),
                logins.to_owned(),
                plain(at(user, "/passwords")),
                tokens,
                permissions,
            ];
            table.add_row(cells);
        }
        self.0.show(&Value::Array(users), &table)
    }

    fn export(&self) -> anyhow::Result<()> {
        let answer = self.0.ask_json("GET", "/v1/users?acl=true", None)?;
        let mut lines = Vec::new();
        for user in items(&answer, "/users") {
            let name = plain(at(user, "/name"));
            let rules =
                at(user, "/acl_rules").as_str().context("this node cannot export users; upgrade it")?;
            let words = || rules.split(' ');
            let hashes = words().filter(|word| word.starts_with('#')).count();
            if at(user, "/passwords") != hashes {
                note!(
                    "slipring: Redis cannot read the password hash of {name}; append >PASSWORD to its line"
                );
            }
            if !items(user, "/tokens").is_empty() || !items(user, "/access_keys").is_empty() {
                note!("slipring: the tokens and access keys of {name} are left out");
            }
            if words().any(|word| word.starts_with("db=") || word.starts_with("resetdbs")) {
                note!("slipring: {name} is limited to some databases, which needs Valkey 9.1 or later");
            }
            lines.push(format!("user {name} {rules}"));
        }
        match self.0.is_json {
            true => say!("{}", json!(lines)),
            false => say!("{}", lines.join("\n")),
        }
        Ok(())
    }

    /// Creates one of the `tokens` or `keys` of a user.
    fn create(&self, name: &str, kind: &str, limits: &Limits) -> anyhow::Result<Value> {
        let Limits { expires, bucket, prefix, read_only, add_only } = limits;
        let body = json!({
            "ttl_ms": expires,
            "bucket": bucket,
            "prefix": prefix,
            "read_only": read_only,
            "add_only": add_only,
        });
        let path = format!("/v1/users/{}/{kind}", escape(name));
        self.0.ask_json("POST", &path, Some(body.to_string().as_bytes()))
    }

    fn create_key(&self, name: &str, limits: &Limits) -> anyhow::Result<()> {
        let answer = self.create(name, "keys", limits)?;
        if self.0.is_json {
            say!("{answer}");
        } else {
            say!("AWS_ACCESS_KEY_ID={}", plain(at(&answer, "/access_key_id")));
            say!("AWS_SECRET_ACCESS_KEY={}", plain(at(&answer, "/secret_access_key")));
        }
        Ok(())
    }

    fn create_token(&self, name: &str, limits: &Limits) -> anyhow::Result<()> {
        let answer = self.create(name, "tokens", limits)?;
        match self.0.is_json {
            true => say!("{answer}"),
            false => say!("{}", plain(at(&answer, "/token"))),
        }
        Ok(())
    }

    fn list_tokens(&self, field: &str) -> anyhow::Result<()> {
        let mut table = table(&["id", "user", "ends at", "bucket", "prefix", "read only", "add only"]);
        let mut all = Vec::new();
        for user in self.users()? {
            for token in at(&user, field).as_array().into_iter().flatten() {
                let of = |name| plain(at(token, name));
                let cells = ["/bucket", "/prefix", "/read_only", "/add_only"].map(of);
                let end = plain_time(at(token, "/expires_at_ms"));
                table.add_row([of("/id"), plain(at(&user, "/name")), end].into_iter().chain(cells));
                all.push(token.clone());
            }
        }
        self.0.show(&Value::Array(all), &table)
    }

    /// Prints the latest changes that clients have made to the cluster.
    pub(crate) fn audit(&self) -> anyhow::Result<()> {
        self.show_changes(&self.changes()?)
    }

    /// The latest changes that clients have made to the cluster, the oldest first.
    pub(super) fn changes(&self) -> anyhow::Result<Vec<Record>> {
        let answer = self.0.ask_json("GET", "/v1/audit", None)?;
        serde_json::from_value(at(&answer, "/changes").clone())
            .context("cannot read the response of the node; use the slipring binary of the node's version")
    }

    pub(super) fn show_changes(&self, changes: &[Record]) -> anyhow::Result<()> {
        let mut table = table(&["time", "epoch", "user", "address", "change"]).optional(&["address"]);
        for Record { epoch, author } in changes {
            table.add_row([
                &time(author.at_ms),
                &epoch.to_string(),
                &author.user,
                &author.address,
                &author.change,
            ]);
        }
        self.0.show(&json!({ "changes": changes }), &table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_is_no_pattern() {
        let permissions = Permissions {
            admin: false,
            read_only: true,
            bucket: vec!["b".to_owned()],
            prefix: vec!["a*".to_owned()],
        };
        assert_eq!(permissions.rules().first().map(String::as_str), Some("%R~a\\**"));
        assert!(permissions.rules().contains(&"bucket=b".to_owned()));
        assert_eq!(permissions.channel_rules(), ["&a\\**"]);
    }
}
