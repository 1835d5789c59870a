//! The commands that a script calls. Each is checked as a command of its client would be.

use bytes::Bytes;
use slipring_formats::resp::{Sink, decimal};
use slipring_model::{BucketId, Error, ErrorKind, Slot, limits};
use slipring_node::accounts::Caller;
use slipring_node::{Region, TopicKind, WeakNode};
use slipring_service::keyspace::{Keyspace, Reach, undeclared};
use slipring_tasks::warn_limited;
use slipring_types::{Client, Effects};
use tokio::time::Instant;

use super::batch::Request;
use super::keyless;
use super::message::{Details, Script, ScriptCall, traced_bytes};
use super::table::{Body, Table};
use super::transfer::CopyOptions;
use crate::admit::{self, Rejection};
use crate::lua::{self, COMPILED_GROWTH, Interrupted, Invocation, MEMORY_BYTES_MAX, Stopped};
use crate::reply::error_text;
use crate::server::running::Running;
use crate::slots;
use crate::spec::{ON_ALL_KEYS, Spec, keys};

/// A trace ends at this size, and has the beginning of each word. `MONITOR` shows no more of a word, and keys are shorter.
const TRACE_BYTES_MAX: usize = 2 * 1024 * 1024;
const TRACED_WORD_BYTES_MAX: usize = 16 * 1024;
/// The memory of a message besides its bytes.
const MESSAGE_BYTES: usize = 128;
/// The level of `redis.LOG_NOTICE`, and the most bytes of a line in the log.
const NOTICE: u8 = 2;
const LOGGED_BYTES_MAX: usize = 1024;
/// The number that the bucket of a request has in its permissions.
const OWN_BUCKET: BucketId = BucketId(0);

struct Host<'h> {
    table: &'static Table,
    script: &'h Script,
    keys: &'h Keyspace<'h>,
    /// The keys that the script has declared.
    declared: &'h [Bytes],
    caller: Option<Caller>,
    is_read: bool,
    /// Whether it runs across shards for a cluster client, and so lists only the slots of one master.
    is_for_master: bool,
    details: &'h mut Details,
    effects: Effects,
    message_bytes: usize,
    trace_bytes: usize,
    /// The time of the first call of `os.clock`.
    clock_start: Option<Instant>,
    /// The memory that the script may use.
    granted_bytes: usize,
    running: Running<'h>,
    /// Whether other commands of its pipeline are in the same transaction.
    shares_transaction: bool,
    /// The reason for an interruption.
    failure: Option<Error>,
}

pub(super) fn run_script(
    table: &'static Table,
    keys: &Keyspace<'_>,
    request: Request<'_>,
    script: &Script,
    shares_transaction: bool,
    details: &mut Details,
    reply: &mut Vec<u8>,
) -> Result<Effects, Error> {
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
        is_resp3: request.call.is_resp3,
        seed: keys.draw(),
        reply_bytes_max: limits::RESPONSE_BYTES_MAX,
    };
    let caller = script.permissions.as_deref().map(Caller::with_permissions);
    let mut host = Host {
        table,
        script,
        keys,
        declared: named,
        caller,
        is_read: request.call.is_read,
        is_for_master: script.is_cluster && request.call.reach == Reach::SeveralShards,
        details,
        effects: Effects::default(),
        message_bytes: 0,
        trace_bytes: 0,
        clock_start: None,
        granted_bytes: 0,
        running: Running::begin(&script.kill_switch)?,
        shares_transaction,
        failure: None,
    };
    let ran = lua::run(script, &invocation, &mut host, reply)?;
    host.running.end()?;
    ran.map(|()| host.effects).map_err(|stopped| match (stopped, host.failure) {
        (_, Some(failure)) => failure,
        (Stopped::LargeReply, _) => refused("its reply has more than 72 MiB"),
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

/// A script across shards runs on the node of its client, so this node is the master that a cluster client has chosen.
fn slots_of_master(script: &Script) -> Result<Region, Error> {
    let node = script.node.handle.as_ref().and_then(WeakNode::upgrade);
    let region = node.and_then(|node| {
        let bucket = node.layout().bucket_of_database(script.database)?;
        Some(slots::region_of_master(&node, bucket))
    });
    region.ok_or_else(|| Error::unavailable("the node is starting or stopping; nothing was done: try again"))
}

impl Host<'_> {
    fn admit(&self, spec: &Spec, words: &[Bytes]) -> Result<&'static Body, Rejection> {
        admit::in_script(spec, words, self.caller.as_ref(), self.is_read)?;
        let is_allowed = self.script.may_flush || !spec.name.starts_with("flush");
        self.table.body(spec).filter(|_| is_allowed).ok_or(Rejection::NotInScript)
    }

    fn run(&mut self, words: &[Bytes], sink: &mut Sink<'_>) -> Result<(), Error> {
        let spec = self.table.catalogue.find(words);
        let start = sink.out.len();
        match self.admit(spec, words) {
            Ok(Body::OnKeys(command)) => {
                // Other commands of the batch or transaction may have brought such a key, but only with the members that they name.
                if self.keys.merges && !spec.is_of_lists() && !self.has_declared(spec, words) {
                    return Err(undeclared());
                }
                let caller = self.caller.as_ref();
                let lists_keys = self.is_for_master && ON_ALL_KEYS.contains(&spec.name.as_str());
                let region = lists_keys.then(|| slots_of_master(self.script)).transpose()?;
                let is_in_region =
                    region.map(|region| move |key: &[u8]| region.contains(Slot::of(key).start()));
                let client = Client {
                    is_resp3: sink.is_resp3,
                    is_limited: caller.is_some_and(|caller| !caller.reads_all(OWN_BUCKET)),
                    is_visible: Some(&|key| caller.is_none_or(|caller| caller.sees(OWN_BUCKET, key))),
                    is_on_server: is_in_region.as_ref().map(|filter| filter as _),
                    is_no_touch: self.script.is_no_touch,
                    allows_oom: self.script.allows_oom,
                    ..Client::default()
                };
                let is_local = |options: &CopyOptions| options.stays_in(self.script.database);
                let local_copy;
                let mut words = words;
                if spec.facts.is_copy
                    && let Some(options) = CopyOptions::with_database(words).filter(is_local)
                {
                    local_copy = options.without_database(words);
                    words = &local_copy;
                }
                command.run(self.keys, words, &client, &mut self.effects, sink.out)?;
            }
            Ok(Body::Keyless(run)) => {
                let slot_keys = self.slot_keys(spec, words)?;
                run.run_in_script(
                    self.script,
                    self.table.catalogue,
                    self.keys.context,
                    slot_keys,
                    words,
                    sink,
                );
            }
            Ok(Body::Publish(kind)) => self.publish(words, *kind, sink)?,
            Err(rejection) => {
                if matches!(rejection, Rejection::Denied(_)) {
                    self.details.denied.get_or_insert_with(|| words.to_vec());
                }
                if spec.facts.is_listed {
                    let calls = self.calls_of(spec);
                    calls.rejected = calls.rejected.saturating_add(1);
                }
                sink.error(rejection.script_text(spec).as_bytes());
                return Ok(());
            }
        }
        let calls = self.calls_of(spec);
        calls.count = calls.count.saturating_add(1);
        calls.failed = calls.failed.saturating_add((sink.out.get(start) == Some(&b'-')).into());
        self.trace(words)
    }

    /// The keys for `CLUSTER COUNTKEYSINSLOT` and `GETKEYSINSLOT`. Like `KEYS`, these see the script's changes.
    fn slot_keys(&self, spec: &Spec, words: &[Bytes]) -> Result<Vec<Bytes>, Error> {
        let mut found = Vec::new();
        let named = words.get(2).filter(|_| spec.name.ends_with("keysinslot"));
        let Some(slot) = named.and_then(|word| decimal(word)).and_then(slots::numbered) else {
            return Ok(found);
        };
        let is_visible = |key: &Bytes| self.caller.as_ref().is_none_or(|caller| caller.sees(OWN_BUCKET, key));
        let mut next = Some(slot.start());
        while let Some(from) = next.filter(|from| from.slot() == slot) {
            let mut page;
            (page, next) = self.keys.keys(from)?;
            page.retain(|key| self.keys.together().slot(key) == slot && is_visible(key));
            // The reply has a second copy.
            self.keys.hold_for_command(2 * traced_bytes(&page))?;
            found.append(&mut page);
        }
        Ok(found)
    }

    fn has_declared(&self, spec: &Spec, words: &[Bytes]) -> bool {
        if spec.facts.has_one_key {
            return words.get(1).is_some_and(|key| self.declared.contains(key));
        }
        keys(spec, words).all(|key| self.declared.contains(key))
    }

    fn calls_of(&mut self, spec: &'static Spec) -> &mut ScriptCall {
        let name = spec.name.as_bytes();
        let calls = &mut self.details.calls;
        // Each name is that of a row of the table, so equal names have one address.
        let at = calls.iter().position(|call| std::ptr::eq(&*call.name, name)).unwrap_or(calls.len());
        if at == calls.len() {
            calls.push(ScriptCall { name: Bytes::from_static(name), count: 0, failed: 0, rejected: 0 });
        }
        calls.get_mut(at).expect("it was found or added")
    }

    fn trace(&mut self, words: &[Bytes]) -> Result<(), Error> {
        if !self.script.is_observed || self.trace_bytes > TRACE_BYTES_MAX {
            return Ok(());
        }
        // A slice would keep the whole word in memory.
        let beginning = |word: &Bytes| {
            word.get(..TRACED_WORD_BYTES_MAX).map_or_else(|| word.clone(), Bytes::copy_from_slice)
        };
        let traced: Vec<Bytes> = words.iter().map(beginning).collect();
        let bytes = traced_bytes(&traced);
        self.trace_bytes += bytes;
        if self.trace_bytes <= TRACE_BYTES_MAX {
            self.keys.hold(bytes)?;
            self.details.trace.push(traced);
        }
        Ok(())
    }

    /// The message leaves only after the commit, so the reply counts the subscribers that would receive it now.
    fn publish(&mut self, words: &[Bytes], kind: TopicKind, sink: &mut Sink<'_>) -> Result<(), Error> {
        let (topic, message) = keyless::publication(words, kind);
        match self.script.node.subscribers.count(&topic, &message) {
            Ok(count) => sink.integer(i64::try_from(count).unwrap_or(i64::MAX)),
            Err(error) => {
                sink.error(error_text(&error).as_bytes());
                return Ok(());
            }
        }
        let bytes = topic.name.len() + message.len() + MESSAGE_BYTES;
        self.keys.hold(bytes)?;
        self.message_bytes += bytes;
        self.details.messages.push((topic, message));
        match self.message_bytes > limits::RESPONSE_BYTES_MAX {
            true => Err(Error::new(
                ErrorKind::Invalid,
                "the messages of the script have more than 72 MiB; nothing was done",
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

impl lua::Host for Host<'_> {
    fn call(&mut self, words: &[Bytes], is_resp3: bool, reply: &mut Vec<u8>) -> Result<(), Interrupted> {
        let ran = self.run(words, &mut Sink { out: reply, is_resp3 });
        self.interrupt(ran)
    }

    fn may_run(&mut self, words: &[Bytes]) -> Result<bool, &'static str> {
        let spec = self.table.catalogue.find(words);
        if !spec.facts.is_listed {
            return Err("ERR Invalid command passed to redis.acl_check_cmd()");
        }
        Ok(self.caller.as_ref().is_none_or(|caller| spec.check(caller, None, words).is_ok()))
    }

    fn tick(&mut self) -> Result<(), Interrupted> {
        self.interrupt(self.keys.check_time())?;
        let mut ticked = self.running.tick(|| self.script.owner());
        // After a failure, the other commands run again without the script. That must happen now, and not after a kill or the whole
        // time limit.
        if self.shares_transaction && self.running.is_long() {
            ticked = Err(Error::new(ErrorKind::Invalid, "a long script must run alone; nothing was done"));
        }
        self.interrupt(ticked)
    }

    fn grant(&mut self, needed: usize, wanted: usize) -> Result<usize, Interrupted> {
        // The sandbox counts the reply of the last command itself.
        self.keys.begin_command();
        let granted =
            self.keys.grant_script(needed, wanted, MEMORY_BYTES_MAX).map(|bytes| self.granted_bytes = bytes);
        self.interrupt(granted).map(|()| self.granted_bytes)
    }

    fn clock(&mut self) -> f64 {
        // The time of a transaction stands still. The remainder keeps the precision of microseconds.
        let origin = f64::from(self.keys.context.now_ms as u32) / 1000.0;
        origin + self.clock_start.get_or_insert_with(Instant::now).elapsed().as_secs_f64()
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        if level >= NOTICE {
            warn_limited!(text = %text.get(..LOGGED_BYTES_MAX).unwrap_or(text).escape_ascii(), "a script has written to the log");
        }
    }
}
