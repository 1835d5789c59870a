//! The users of a `redis.conf`: `requirepass`, `user`, `aclfile`, and the commands that the file disables.
//!
//! Invariant: the file never removes the login of the user `default`. Redis writes `nopass` into files by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{anyhow, ensure};
use slipring_node::accounts::{
    DEFAULT_USER, RuleError, User, is_redis_command, is_user_name, keeper, rule_as_text,
};

use super::syntax::{Directive, Directives, Quotes};

/// Unlike `reset`, these rules keep what Redis cannot express: the tokens of a user, and its buckets.
const RESET: [&str; 6] = ["off", "resetpass", "resetkeys", "resetchannels", "nocommands", "clearselectors"];

/// The users that a file declares.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct DeclaredUsers {
    /// The rules of `ACL SETUSER` for each user.
    rules: BTreeMap<String, Vec<String>>,
    /// The commands that no user may run on this node.
    pub(crate) disabled: BTreeSet<String>,
    /// Whether the user `default` is disabled, or needs a password.
    pub(crate) need_login: bool,
}

impl DeclaredUsers {
    pub(super) fn read(directives: &mut Directives) -> anyhow::Result<Self> {
        let mut users = Self { disabled: disabled_commands(directives)?, ..Self::default() };
        let channels = match directives.take("acl-pubsub-default") {
            Some(line) => line.choice(&["resetchannels", "allchannels"])?,
            None => "resetchannels",
        };
        let mut texts = BTreeMap::new();
        let mut default = None;
        for line in user_lines(directives)? {
            let (name, rules) = name_and_rules(&line, channels)?;
            let user = changed(User::default(), &rules).map_err(|error| line.error(describe(&error)))?;
            let is_new = texts.insert(name.clone(), user.to_string()).is_none();
            ensure!(is_new, line.error("declares a user a second time; join the two lines"));
            if name == DEFAULT_USER {
                default = Some((line, user, rules));
            } else {
                users.rules.insert(name, rules);
            }
        }

        let mut of_default = Vec::new();
        if let Some((line, user, rules)) = default {
            users.need_login = !user.is_on || !user.is_open;
            if users.need_login {
                of_default = rules;
            } else if !user.is_free() {
                of_default.extend(rules.into_iter().filter(|rule| !concerns_login(rule)));
            }
            texts.remove(DEFAULT_USER);
            ensure!(
                keeper(&texts, DEFAULT_USER, Some(user)).is_ok(),
                line.error(
                    "leaves the cluster without an administrator; add `user admin on >PASSWORD ~* &* +@all`"
                )
            );
        }
        // As in Redis, the login of a line `user default` replaces this password.
        if let Some(line) = directives.take_unless_empty("requirepass").filter(|_| !users.need_login) {
            of_default.push("resetpass".to_owned());
            of_default.extend(rule_as_text(&[b">", line.bytes()?].concat()));
            users.need_login = true;
        }
        if !of_default.is_empty() {
            users.rules.insert(DEFAULT_USER.to_owned(), of_default);
        }
        Ok(users)
    }

    /// The names, with `default` last: another administrator must exist before that user is locked.
    pub(crate) fn names(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.rules.keys().map(String::as_str).collect();
        names.sort_by_key(|name| *name == DEFAULT_USER);
        names
    }

    /// The rules that turn a stored user into the declared one. `None` if it is as declared. Hashes passwords.
    pub(crate) fn changes(&self, name: &str, stored: Option<&str>) -> anyhow::Result<Option<Vec<String>>> {
        let mut current = match stored {
            Some(text) => User::read(text)?,
            None if name == DEFAULT_USER => User::unrestricted(),
            None => User::default(),
        };
        let rules = self.rules.get(name).cloned().unwrap_or_default();
        let mut wanted = changed(current.clone(), &rules)?;
        // Release 0.1.4 stores the disabled commands in the users, and its nodes rely on that during an upgrade.
        current.deny(&self.disabled);
        wanted.deny(&self.disabled);
        // Each hash has its own salt. But a user that already has a password does not change when it is added.
        let passwords: Vec<String> =
            rules.iter().filter(|rule| rule.starts_with(['>', '#'])).cloned().collect();
        let is_same = stored.is_some()
            && wanted.is_on == current.is_on
            && wanted.is_open == current.is_open
            && wanted.selectors().eq(current.selectors())
            && wanted.password_hashes().count() == current.password_hashes().count()
            && changed(current.clone(), &passwords).is_ok_and(|user| user == current);
        Ok((!is_same).then_some(rules))
    }
}

impl fmt::Debug for DeclaredUsers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.names()).finish()
    }
}

fn changed(mut user: User, rules: &[String]) -> Result<User, RuleError> {
    user.apply(rules.iter().map(String::as_str), &is_redis_command)?;
    Ok(user)
}

fn concerns_login(rule: &str) -> bool {
    let is_switch = ["on", "off", "nopass", "resetpass"].iter().any(|word| rule.eq_ignore_ascii_case(word));
    is_switch || rule.starts_with(['>', '<', '#', '!'])
}

fn user_lines(directives: &mut Directives) -> anyhow::Result<Vec<Directive>> {
    let mut lines = directives.take_all("user");
    if let Some(file) = directives.take_unless_empty("aclfile") {
        lines.extend(file.read_file(&directives.folder.join(file.text()?), Quotes::Literal)?);
    }
    match lines.iter().find(|line| line.name != "user") {
        Some(line) => Err(anyhow!("{}: each line of an ACL file must begin with `user`", line.place)),
        None => Ok(lines),
    }
}

/// `channels` is the rule with which a new user begins.
fn name_and_rules(line: &Directive, channels: &str) -> anyhow::Result<(String, Vec<String>)> {
    let name = line.arguments.first().and_then(|name| str::from_utf8(name).ok());
    let name = name.filter(|name| is_user_name(name)).ok_or_else(|| {
        line.error("needs a name of at most 128 bytes, without spaces, colons or parentheses")
    })?;
    let reset = || RESET.into_iter().chain([channels]).map(str::to_owned);
    let mut rules: Vec<String> = reset().collect();
    for word in line.arguments.iter().skip(1) {
        let rule = rule_as_text(word).ok_or_else(|| line.error("has a rule that is not UTF-8"))?;
        match rule.to_ascii_lowercase().as_str() {
            "reset" => rules.extend(reset()),
            _ => rules.push(rule),
        }
    }
    Ok((name.to_owned(), rules))
}

/// Quotes only a rule for commands, because another word may be a password that lacks its `>`.
fn describe(error: &RuleError) -> String {
    let problem = match error {
        RuleError::Rule { rule, problem } if rule.starts_with(['+', '-']) => format!("{rule}: {problem}"),
        RuleError::Rule { problem, .. } => (*problem).to_owned(),
        RuleError::Unmatched(_) => "a parenthesis is not closed".to_owned(),
    };
    format!("has an invalid rule ({problem}); `slipring user allow --help` lists the rules")
}

/// A node has no second names for commands, so a renamed command is disabled too.
fn disabled_commands(directives: &mut Directives) -> anyhow::Result<BTreeSet<String>> {
    let mut disabled = BTreeSet::new();
    for line in directives.take_all("rename-command") {
        let [command, _] = line.arguments.as_slice() else {
            return Err(line.error("needs a command and its new name, or \"\" to disable it"));
        };
        let command = String::from_utf8_lossy(command).to_lowercase();
        ensure!(
            is_redis_command(&command),
            line.error("names no command of a node; correct or remove the line")
        );
        // Rules do not apply to the commands before a login, and one user must be able to change the others.
        ensure!(
            !["acl", "auth", "hello", "quit", "reset"].contains(&command.as_str()),
            line.error(format!(
                "cannot disable {command}; remove the line, and restrict clients with `user` lines"
            ))
        );
        disabled.insert(command);
    }
    if let Some(line) = directives.take("enable-debug-command")
        && line.choice(&["yes", "no", "local"])? != "yes"
    {
        disabled.insert("debug".to_owned());
    }
    Ok(disabled)
}
