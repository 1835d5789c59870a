//! Commands that the executor runs: those for collections, and scripts.

use bytes::Bytes;
use slipring_model::Error;
use slipring_node::{Call, WakeUp};
use slipring_resp::Command;

use super::handler::Rest;
use super::waiting::Content;
use super::{SMALL_BYTES, Session, copy, login};
use crate::executor::EXECUTOR;
use crate::executor::message::{Request, Response, Task};
use crate::reply::error_text;
use crate::spec::flags::{BLOCKING, READONLY};
use crate::spec::{Spec, keys};

/// A command that has found nothing, and waits.
pub(crate) struct Blocked {
    pub(crate) spec: &'static Spec,
    pub(crate) command: Command,
    pub(crate) wake_up: WakeUp,
    /// 0 is no limit.
    pub(crate) timeout_ms: u64,
    /// The reply for the end of that time.
    pub(crate) nothing: Response,
}

impl Session {
    /// Whether the selected bucket has collections and scripts.
    pub(crate) fn has_executor(&self) -> bool {
        self.node.check_collections(self.bucket).is_ok()
    }

    /// Whether it also has lists, streams, blocking commands and functions.
    pub(crate) fn is_strong(&self) -> bool {
        self.node.is_strong_bucket_of(self.bucket, "kv")
    }

    /// The error for a command that needs such a bucket.
    pub(crate) fn needs_strong_bucket(&self, name: &str) -> String {
        let layout = self.node.layout();
        let bucket = layout
            .buckets()
            .get(&self.bucket)
            .map_or_else(|| self.bucket.0.to_string(), |entry| entry.name.to_string());
        format!(
            "ERR {} needs a strong bucket of the service kv, and \"{bucket}\" is none; nothing was done: create one with `slipring \
             bucket create NAME --preset strong` and SELECT its number, or found the cluster with `--default-preset strong`",
            name.to_uppercase().replace('|', " ")
        )
    }

    /// Whether one of the commands of a transaction must go to the executor.
    pub(super) fn needs_executor(&self, commands: &[Command]) -> bool {
        let mut specs = commands.iter().map(|command| self.server.catalogue.find(command));
        self.has_executor() && specs.any(|spec| spec.needs_executor() || spec.is_of_any_kind())
    }

    /// Whether a command of the key-value service goes to the executor.
    ///
    /// In a quorum bucket, the requests of that service share their messages with those on other keys. So a command such as `EXPIRE`
    /// asks it first, and the executor only if the key is a collection.
    #[inline]
    pub(super) fn prefers_executor(&self, spec: &Spec, command: &Command) -> bool {
        if self.transaction.uses_executor {
            return spec.is_of_strings();
        }
        let may_make_collection = || spec.is_one_request() || spec.name == "restore";
        spec.is_of_any_kind() && self.has_executor() && (self.is_strong() || may_make_collection())
            || spec.is_of_strings() && self.joins_batch(spec, command)
    }

    /// Runs a command that has met a collection, and writes its reply.
    pub(super) async fn execute_instead(&mut self, spec: &Spec, command: &Command) {
        let request = self.request_for(spec, command, None);
        let (is_write, key) = (!request.is_read, keys(spec, command).next().cloned().unwrap_or_default());
        let result = self.send(key, request).await;
        self.write_response(Response::only(result), is_write);
    }

    /// Runs a command for collections.
    pub(super) fn execute_command<'s>(&'s mut self, spec: &'static Spec, command: &'s Command) -> Rest<'s> {
        let may_block = spec.has(BLOCKING) && !self.transaction.is_running();
        if may_block
            && (!spec.name.starts_with("xread")
                || command.iter().any(|word| word.eq_ignore_ascii_case(b"block")))
        {
            return Some(Box::pin(self.begin_to_block(spec, command)));
        }
        self.submit(spec, command, self.request_for(spec, command, None));
        None
    }

    /// Adds the request for a command to a batch, or to the transaction of EXEC.
    pub(crate) fn submit(&mut self, spec: &Spec, command: &Command, request: Request) {
        let is_alone = self.transaction.together.is_none();
        if is_alone && self.check_together(self.bucket, keys(spec, command)).is_ok() {
            self.add_to_batch(keys(spec, command).next(), request);
        } else {
            let (is_write, pending) = (!request.is_read, self.send_for(spec, command, request));
            self.waiting.push(Content::Executed { pending, is_write });
        }
        self.waiting.has_hidden_keys |= is_alone && spec.has_hidden_keys();
        keys(spec, command).for_each(|key| self.waiting.touch(std::slice::from_ref(key)));
    }

    /// Sends a request that belongs to no transaction to the shard of a key.
    pub(crate) fn send(&self, key: Bytes, request: Request) -> Call<Vec<Response>> {
        self.node.call(&EXECUTOR, self.bucket, key, vec![request], self.choices.options)
    }

    /// Runs a command that has blocked once more.
    pub(crate) async fn try_again(&mut self, blocked: &Blocked) -> Result<Response, Error> {
        let request = self.request_for(blocked.spec, &blocked.command, Some((&blocked.wake_up, true)));
        Response::only(self.send_for(blocked.spec, &blocked.command, request).await)
    }

    /// Keeps only the keys of one kind.
    pub(crate) async fn keep_kind(&mut self, keys: &mut Vec<Bytes>, kind: &str) -> Result<(), Error> {
        if !self.has_executor() {
            keys.retain(|_| kind == "string");
            return Ok(());
        }
        let (wanted, task) =
            (format!("+{kind}\r\n"), Task::Command { waiter: None, is_retry: false, is_limited: false });
        for some in std::mem::take(keys).chunks(slipring_model::limits::PAGE_RECORDS_MAX) {
            let request = |key: &Bytes| Request {
                task: task.clone(),
                words: vec!["type".into(), key.clone()],
                is_resp3: false,
                is_read: true,
            };
            let calls: Vec<_> = some.iter().map(|key| self.send(key.clone(), request(key))).collect();
            for (key, call) in some.iter().zip(calls) {
                keys.extend((Response::only(call.await)?.reply == wanted).then(|| key.clone()));
            }
        }
        Ok(())
    }

    /// Writes the reply of the executor, and publishes the messages of its script.
    pub(crate) fn write_response(&mut self, result: Result<Response, Error>, is_write: bool) {
        let response = match result {
            Ok(response) => response,
            Err(error) => return self.writer.error(error_text(&error)),
        };
        for (topic, message) in response.messages {
            // The channels count and log a refusal, and the script has its reply already.
            drop(self.node.channels().publish(topic, message));
        }
        if let Some(command) = response.denied.map(Command::from_vec) {
            login::denial(self, self.server.catalogue.find(&command), &command);
        }
        let (counts, reply) = (&mut self.writer.counts, &response.reply);
        (counts.hits, counts.misses) = (counts.hits + response.hits, counts.misses + response.misses);
        counts.expires_at = counts.expires_at.into_iter().chain(response.expires_at).min();
        reply.strip_prefix(b"-").inspect(|text| counts.add_error(text.trim_ascii_end()));
        if reply.len() > SMALL_BYTES {
            // The reply and its copy in the buffer count before the copy exists.
            self.waiting.value_bytes += 2 * reply.len();
            let has_room = self.has_room_for_reply(is_write);
            self.waiting.value_bytes -= 2 * reply.len();
            if !has_room {
                return self.writer.error(error_text(&self.no_room(is_write)));
            }
        }
        self.writer.out.extend_from_slice(reply);
    }

    /// Writes the last reply of a command that has blocked.
    pub(crate) fn end_block(&mut self, blocked: &Blocked, result: Result<Response, Error>) {
        let before = self.mark();
        self.write_response(result, true);
        self.track_write(blocked.spec, &blocked.command, false);
        if self.choices.reply_mode.is_silent() {
            self.hide(before);
        }
        self.begin();
    }

    async fn begin_to_block(&mut self, spec: &'static Spec, command: &Command) {
        let wake_up = self.node.waiter();
        let request = self.request_for(spec, command, Some((&wake_up, false)));
        match Response::only(self.send_for(spec, command, request).await) {
            Ok(mut nothing @ Response { blocked: Some(_), .. }) => {
                let (timeout_ms, again) = nothing.blocked.take().unwrap_or_default();
                // A copy, because the arguments would keep the whole input buffer in memory.
                let command = copy(&again.map_or_else(|| command.clone(), Command::from_vec));
                self.blocked = Some(Box::new(Blocked { spec, command, wake_up, timeout_ms, nothing }));
            }
            result => self.in_order(|session| session.write_response(result, true)),
        }
    }

    /// `waiting` has the waiter of a command that may block, and whether it has done so.
    fn request_for(&self, spec: &Spec, command: &Command, waiting: Option<(&WakeUp, bool)>) -> Request {
        let is_limited = spec.has_hidden_keys()
            && self.choices.login.limited().is_some_and(|caller| !caller.reads_all(self.bucket));
        let (waiter, is_retry) =
            (waiting.map(|(wake_up, _)| wake_up.waiter), waiting.is_some_and(|(_, is_retry)| is_retry));
        // A waiter must run in the order of the writes, or it could miss the wake-up of one that is not committed yet.
        let is_read = spec.has(READONLY) && waiter.is_none();
        Request {
            task: Task::Command { waiter, is_retry, is_limited },
            words: command.to_vec(),
            is_resp3: self.writer.is_resp3,
            is_read,
        }
    }

    fn send_for(&mut self, spec: &Spec, command: &Command, request: Request) -> Call<Vec<Response>> {
        let key = keys(spec, command).next().cloned().unwrap_or_default();
        let is_waiter = matches!(request.task, Task::Command { waiter: Some(_), .. });
        if !request.is_read
            && !is_waiter
            && let Err(error) = self.staleness.check_write(&self.node)
        {
            self.transaction.together.iter_mut().for_each(|transaction| transaction.refuse(error.clone()));
            return Call::Ready(Err(error));
        }
        if let Err(refusal) = self.check_together(self.bucket, keys(spec, command)) {
            return Call::Ready(Ok(vec![Response {
                reply: format!("-{refusal}\r\n").into(),
                ..Response::default()
            }]));
        }
        match &mut self.transaction.together {
            Some(transaction) => transaction.add(&EXECUTOR, key, vec![request]),
            None => self.send(key, request),
        }
    }
}
