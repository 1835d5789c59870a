//! Admission: the checks that a command passes before it runs, whether it comes from a client, from `MULTI` or from a script.
//!
//! The checks have the order that Redis gives them. Only the text of a rejection depends on the origin of the command.

use bytes::Bytes;
use slipring_node::accounts::{Caller, Denied};

use crate::spec::Spec;
use crate::spec::flags::{NO_MULTI, NOSCRIPT, PUBLISHES, WHILE_SUBSCRIBED, WRITE};

/// Where a command comes from.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    Client,
    /// A RESP2 client with subscriptions, which cannot tell messages from replies.
    Subscriber,
    /// A client between `MULTI` and `EXEC`.
    Transaction,
    Script {
        is_read_only: bool,
    },
}

/// The reason why a command does not run.
pub(crate) enum Rejection {
    Unknown,
    Arity,
    NotInScript,
    NoLogin,
    Denied(Denied),
    NotWhileSubscribed,
    NotInTransaction,
    ReadOnlyScript,
}

/// Checks a command. `authorize` checks the user's permissions, and is called only for a well-formed command.
#[inline(always)]
pub(crate) fn admit(
    spec: &Spec,
    words: &[Bytes],
    origin: Origin,
    authorize: impl FnOnce() -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    let is_script = matches!(origin, Origin::Script { .. });
    if !spec.facts.is_listed {
        // For a client, the handler of this row replies with the alternative.
        return if is_script { Err(Rejection::Unknown) } else { Ok(()) };
    }
    if !spec.accepts(words.len()) {
        return Err(Rejection::Arity);
    }
    if is_script && spec.has(NOSCRIPT) {
        return Err(Rejection::NotInScript);
    }
    authorize()?;
    match origin {
        Origin::Subscriber if !spec.has(WHILE_SUBSCRIBED) => Err(Rejection::NotWhileSubscribed),
        Origin::Transaction if spec.has(NO_MULTI) => Err(Rejection::NotInTransaction),
        Origin::Script { is_read_only: true } if spec.has(WRITE | PUBLISHES) => {
            Err(Rejection::ReadOnlyScript)
        }
        _ => Ok(()),
    }
}

/// Checks a command of a script. `caller` is absent if the user may do everything.
pub(crate) fn in_script(
    spec: &Spec,
    words: &[Bytes],
    caller: Option<&Caller>,
    is_read_only: bool,
) -> Result<(), Rejection> {
    admit(spec, words, Origin::Script { is_read_only }, || {
        caller.map_or(Ok(()), |caller| spec.check(caller, None, words).map_err(Rejection::Denied))
    })
}

impl Rejection {
    /// The error reply for a client.
    pub(crate) fn text(&self, spec: &Spec) -> String {
        let name = &spec.name;
        match self {
            Self::Unknown => "ERR Unknown Redis command called from script".to_owned(),
            Self::Arity => wrong_arity(name),
            Self::NotInScript => "ERR This Redis command is not allowed from script".to_owned(),
            Self::NoLogin => "NOAUTH Authentication required.".to_owned(),
            Self::Denied(Denied::Command | Denied::Bucket) => {
                format!("NOPERM this user has no permissions to run the '{name}' command")
            }
            Self::Denied(Denied::Key(_)) => {
                "NOPERM this user has no permissions to access one of the keys used as arguments".to_owned()
            }
            Self::Denied(Denied::Channel(_)) => {
                "NOPERM this user has no permissions to access one of the channels used as arguments"
                    .to_owned()
            }
            Self::NotWhileSubscribed => format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
                 context"
            ),
            Self::NotInTransaction => "ERR Command not allowed inside a transaction".to_owned(),
            Self::ReadOnlyScript => "ERR Write commands are not allowed from read-only scripts.".to_owned(),
        }
    }

    /// The error reply for a script.
    pub(crate) fn script_text(&self, spec: &Spec) -> String {
        const ACL: &str = "ERR ACL failure in script";
        match self {
            Self::Arity => "ERR Wrong number of args calling Redis command from script".to_owned(),
            Self::Denied(Denied::Key(_)) => format!("{ACL}: No permissions to access a key"),
            Self::Denied(Denied::Channel(_)) => format!("{ACL}: No permissions to access a channel"),
            Self::Denied(_) => {
                format!("{ACL}: this user has no permissions to run the '{}' command", spec.name)
            }
            _ => self.text(spec),
        }
    }
}

pub(crate) fn wrong_arity(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}
