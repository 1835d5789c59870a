//! Users of the client ports: their passwords, permissions and tokens.
//!
//! Reading order: `selector` has the rules for commands, keys and channels, in the syntax of Redis. `users` adds
//! passwords and tokens. `accounts` has all users of the layout, and lets clients log in. `caller` is the user of one
//! request: [`check`] is the one place where requests from all ports are allowed or refused.

mod accounts;
mod caller;
mod gates;
mod glob;
mod logins;
mod passwords;
mod rights;
mod selector;
mod tokens;
mod users;
mod vocabulary;

pub use accounts::{Accounts, DEFAULT_USER, KeyError, LastAdministrator, is_user_name, keeper};
pub use caller::{
    AUDIT, Caller, WriteScope, check, check_add, current_caller, has_caller, sees, with_all_rights,
    with_caller, with_caller_now,
};
pub use logins::LoginError;
pub use rights::{Command, Demand, Denied, KeyUse, Right};
pub use selector::Selector;
pub use tokens::{Limits as TokenLimits, Token, is_token};
pub use users::{RuleError, User, rule_as_text};
pub use vocabulary::is_redis_command;
