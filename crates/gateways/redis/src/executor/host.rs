//! The commands that a script calls. Each is checked as a command of its client would be.

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_node::accounts::{Caller, Denied};
use slipring_node::{Topic, TopicKind};
use slipring_resp::Command;
use slipring_scripts::{COMPILED_GROWTH, Interrupted, Invocation, MEMORY_BYTES_MAX, Stopped, call_function};
use slipring_service::keyspace::{Keyspace, undeclared};
use slipring_tasks::warn_limited;
use slipring_types::{Client, Effects, Reply};

use super::message::{Request, Response, Script};
use crate::spec::catalogue::Catalogue;
use crate::spec::flags::{NOSCRIPT, PUBLISHES, WRITE};
use crate::spec::{Spec, keys};

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
/// The memory of a message besides its bytes.
const MESSAGE_BYTES: usize = 128;
/// The level of `redis.LOG_NOTICE`, and the most bytes of a line in the log.
const NOTICE: u8 = 2;
const LOGGED_BYTES_MAX: usize = 1024;
/// The number that the bucket of a request has in its permissions.
const OWN_BUCKET: BucketId = BucketId(0);

struct Host<'h> {
    catalogue: &'static Catalogue,
    keys: &'h Keyspace<'h>,
    /// The keys that the script has declared.
    declared: &'h [Bytes],
    caller: Option<Caller>,
    is_read: bool,
    response: &'h mut Response,
    effects: &'h mut Effects,
    message_bytes: usize,
    /// The memory that the script may use.
    granted_bytes: usize,
    /// The reason for an interruption.
    failure: Option<Error>,
}

/// Runs a command for strings or collections. Returns `false` if it is another one.
pub(super) fn run_on_keys(
    spec: &Spec,
    keys: &Keyspace<'_>,
    command: (&[Bytes], Client),
    effects: &mut Effects,
    reply: &mut Vec<u8>,
) -> Result<bool, Error> {
    keys.set_consuming(spec.consumes());
    match spec.typed {
        Some(_) if keys.merges && spec.is_of_lists() => return Err(slipring_types::needs_order()),
        Some(typed) => slipring_types::run(typed, keys, command, effects, reply)?,
        None if spec.is_of_strings() => {
            slipring_types::run_on_strings(&spec.name, keys, command, effects, reply)?
        }
        None => return Ok(false),
    }
    Ok(true)
}

pub(super) fn run_script(
    catalogue: &'static Catalogue,
    keys: &Keyspace<'_>,
    (request, script): (&Request, &Script),
    (response, effects): (&mut Response, &mut Effects),
    reply: &mut Vec<u8>,
) -> Result<(), Error> {
    let refused = |problem: &str| {
        Error::new(ErrorKind::Invalid, format!("the script was stopped, because {problem}; nothing was done"))
    };
    let (named, arguments) =
        request.words.split_at_checked(script.keys).ok_or_else(|| refused("its request is malformed"))?;
    keys.begin_command();
    keys.hold_for_command(COMPILED_GROWTH * script.code.len())?;
    let invocation = Invocation {
        keys: named,
        arguments,
        is_resp3: request.is_resp3,
        seed: keys.draw(),
        reply_bytes_max: limits::RESPONSE_BYTES_MAX,
    };
    let caller = script.permissions.as_deref().map(Caller::with_permissions);
    let mut host = Host {
        catalogue,
        keys,
        declared: named,
        caller,
        is_read: request.is_read,
        response,
        effects,
        message_bytes: 0,
        granted_bytes: 0,
        failure: None,
    };
    let ran = match <[u8; 40]>::try_from(&script.name[..]) {
        Ok(sha) if !script.is_function => {
            slipring_scripts::Script { sha, body: script.code.clone(), flags: None }.run(
                &invocation,
                &mut host,
                reply,
            )
        }
        _ => {
            call_function(&script.code, &String::from_utf8_lossy(&script.name), &invocation, &mut host, reply)
        }
    };
    ran.map_err(|stopped| match (stopped, host.failure) {
        (_, Some(failure)) => failure,
        (Stopped::LargeReply, _) => refused("its reply has more than 18 MiB"),
        _ if host.granted_bytes < MEMORY_BYTES_MAX => {
            keys.outgrow_grant();
            Error::new(ErrorKind::Overloaded, "the script needs more memory than it got; nothing was done")
        }
        _ => {
            warn_limited!("a script was stopped at its limit of memory");
            refused("it needs more than 128 MiB of memory")
        }
    })
}

impl Host<'_> {
    /// The row of a command, or the error for one that is malformed.
    fn find(&self, command: &Command) -> Result<&'static Spec, &'static str> {
        match self.catalogue.find(command) {
            spec if !self.catalogue.is_listed(spec) => Err("ERR Unknown Redis command called from script"),
            spec if !spec.accepts(command.len()) => {
                Err("ERR Wrong number of args calling Redis command from script")
            }
            spec => Ok(spec),
        }
    }

    fn check(&self, spec: &Spec, command: &Command) -> Result<(), Denied> {
        self.caller.as_ref().map_or(Ok(()), |caller| spec.check(caller, None, command))
    }

    /// The row of a command that may run, or its error.
    fn admit(&mut self, command: &Command) -> Result<&'static Spec, String> {
        let spec = self.find(command)?;
        if spec.has(NOSCRIPT) {
            return Err(NOT_ALLOWED.to_owned());
        }
        if let Err(denied) = self.check(spec, command) {
            self.response.denied.get_or_insert_with(|| command.to_vec());
            return Err(match denied {
                Denied::Key(_) => "ERR ACL failure in script: No permissions to access a key".to_owned(),
                Denied::Channel(_) => {
                    "ERR ACL failure in script: No permissions to access a channel".to_owned()
                }
                _ => format!(
                    "ERR ACL failure in script: this user has no permissions to run the '{}' command",
                    spec.name
                ),
            });
        }
        if self.is_read && spec.has(WRITE | PUBLISHES) {
            return Err("ERR Write commands are not allowed from read-only scripts.".to_owned());
        }
        Ok(spec)
    }

    fn run(&mut self, spec: &Spec, words: &Command, is_resp3: bool, out: &mut Vec<u8>) -> Result<(), Error> {
        // Other commands of the batch or transaction may have brought such a key, but only with the members that they name.
        if self.keys.merges
            && !spec.is_of_lists()
            && !spec.has(PUBLISHES)
            && !keys(spec, words).all(|key| self.declared.contains(key))
        {
            return Err(undeclared());
        }
        let words = &words[..];
        let is_limited = self.caller.as_ref().is_some_and(|caller| !caller.reads_all(OWN_BUCKET));
        let (keys, client) = (self.keys, Client { is_resp3, is_limited, ..Client::default() });
        if run_on_keys(spec, keys, (words, client), self.effects, out)? {
            return Ok(());
        }
        if matches!(spec.name.as_str(), "dbsize" | "keys" | "randomkey" | "scan") {
            let is_visible =
                |key: &[u8]| self.caller.as_ref().is_none_or(|caller| caller.sees(OWN_BUCKET, key));
            return slipring_types::list_keys(keys, (words, client), &is_visible, out);
        }
        let (mut reply, now_ms) = (Reply::new(out, is_resp3), keys.context.now_ms);
        match (spec.name.as_str(), words) {
            ("time", _) => reply.bulks(&[(now_ms / 1000).to_string(), (now_ms % 1000 * 1000).to_string()])?,
            ("ping", [_]) => reply.simple("PONG"),
            ("ping" | "echo", [_, text]) => reply.bulk(text)?,
            ("ping", _) => reply.error("ERR wrong number of arguments for 'ping' command"),
            (name @ ("publish" | "spublish"), [_, channel, message]) => {
                let kind = if name == "publish" { TopicKind::Channel } else { TopicKind::Sharded };
                self.publish(Topic { kind, name: channel.clone() }, message)?;
                reply.integer(0);
            }
            _ => reply.error(NOT_ALLOWED),
        }
        Ok(())
    }

    fn publish(&mut self, topic: Topic, message: &Bytes) -> Result<(), Error> {
        let bytes = topic.name.len() + message.len() + MESSAGE_BYTES;
        self.keys.hold(bytes)?;
        self.message_bytes += bytes;
        self.response.messages.push((topic, message.clone()));
        match self.message_bytes > limits::RESPONSE_BYTES_MAX {
            true => Err(Error::new(
                ErrorKind::Invalid,
                "the messages of the script have more than 18 MiB; nothing was done",
            )),
            false => Ok(()),
        }
    }

    fn interrupt(&mut self, result: Result<(), Error>) -> Result<(), Interrupted> {
        result.map_err(|error| {
            self.failure = Some(error);
            Interrupted
        })
    }
}

impl slipring_scripts::Host for Host<'_> {
    fn call(&mut self, words: &[Bytes], is_resp3: bool, reply: &mut Vec<u8>) -> Result<(), Interrupted> {
        let command = words.iter().cloned().collect();
        let ran = match self.admit(&command) {
            Ok(spec) => self.run(spec, &command, is_resp3, reply),
            Err(refusal) => {
                Reply::new(reply, is_resp3).error(&refusal);
                Ok(())
            }
        };
        self.interrupt(ran)
    }

    fn may_run(&mut self, words: &[Bytes]) -> Result<bool, &'static str> {
        let command = words.iter().cloned().collect();
        let spec = self.catalogue.find(&command);
        if !self.catalogue.is_listed(spec) {
            return Err("ERR Invalid command passed to redis.acl_check_cmd()");
        }
        Ok(self.check(spec, &command).is_ok())
    }

    fn tick(&mut self) -> Result<(), Interrupted> {
        self.interrupt(self.keys.check_time())
    }

    fn grant(&mut self, needed: usize, wanted: usize) -> Result<usize, Interrupted> {
        // The sandbox counts the reply of the last command itself.
        self.keys.begin_command();
        let granted =
            self.keys.grant_script(needed, wanted, MEMORY_BYTES_MAX).map(|bytes| self.granted_bytes = bytes);
        self.interrupt(granted).map(|()| self.granted_bytes)
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        if level >= NOTICE {
            warn_limited!(text = %text.get(..LOGGED_BYTES_MAX).unwrap_or(text).escape_ascii(), "a script has written to the log");
        }
    }
}
