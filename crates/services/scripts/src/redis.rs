//! The library `redis`.

use bytes::Bytes;
use mlua::Value;
use slipring_formats::resp::Digits;

use crate::buffer::Buffer;
use crate::native::{Call, Module, Results, number_of, until_zero};
use crate::run::{Fault, Outcome};
use crate::{digest, number, resp_reader};

/// The buffer for replies is kept between commands up to this size.
const REPLY_BYTES_KEPT: usize = 64 << 10;
const WORDS_KEPT: usize = 64;

pub(crate) fn install(module: &Module<'_>) -> mlua::Result<()> {
    install_constants(module)?;
    for (name, value) in
        [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)]
    {
        module.table.raw_set(name, value)?;
    }
    module.define_boxed("call", Box::new(run_command))?;
    module.define_boxed("pcall", Box::new(try_command))?;
    module.define("error_reply", |call| tagged_reply(call, true))?;
    module.define("status_reply", |call| tagged_reply(call, false))?;
    module.define("sha1hex", sha1hex)?;
    module.define("log", |call| {
        let (level, line) = log(call)?;
        call.run.ask(|host| {
            host.log(level, &line);
            Ok(vec![])
        })
    })?;
    module.define("setresp", set_resp)?;
    module.define("set_repl", set_repl)?;
    module.define("acl_check_cmd", |call| {
        let words = command(call, &mut Buffer::new(call))?;
        let permission = call.run.ask(|host| Ok(host.may_run(&words)))?;
        Ok(vec![Value::Boolean(permission.map_err(|text| call.refusal(text))?)])
    })?;
    module.define("replicate_commands", |_| Ok(vec![Value::Boolean(true)]))?;
    module.define("breakpoint", |_| Ok(vec![Value::Boolean(false)]))?;
    module.define("debug", |_| Ok(vec![]))
}

/// The part that the top level of a library sees. That code runs again for each call, so its log is dropped.
pub(crate) fn install_for_loading(module: &Module<'_>) -> mlua::Result<()> {
    install_constants(module)?;
    module.define("log", |call| log(call).map(|_| vec![]))
}

fn install_constants(module: &Module<'_>) -> mlua::Result<()> {
    for (level, name) in ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].into_iter().enumerate() {
        module.table.raw_set(name, level)?;
    }
    module.table.raw_set("REDIS_VERSION", "7.4.0")?;
    module.table.raw_set("REDIS_VERSION_NUM", 0x07_04_00)
}

fn try_command(call: &Call<'_>) -> Outcome<Value> {
    match run_command(call) {
        Ok(reply) | Err(Fault::Value(reply)) => Ok(reply),
        Err(fault) => Err(fault),
    }
}

/// An error reply comes as `Fault::Value`.
fn run_command(call: &Call<'_>) -> Outcome<Value> {
    let mut memory = Buffer::new(call);
    let mut words = command(call, &mut memory)?;
    let mut reply = call.run.reply.take();
    reply.clear();
    call.run.ask(|host| host.call(&words, call.run.is_resp3.get(), &mut reply))?;
    words.clear();
    if words.capacity() <= WORDS_KEPT {
        call.run.words.set(words);
    }
    memory.hold(reply.len())?;
    let value = resp_reader::read(call, &reply)?;
    let is_error = matches!(reply.first(), Some(b'-' | b'!'));
    if reply.capacity() <= REPLY_BYTES_KEPT {
        call.run.reply.set(reply);
    }
    // The sandbox cannot know the cost of a command, so it assumes a microsecond.
    call.run.work(200)?;
    call.run.step(call.lua)?;
    if is_error { Err(Fault::Value(value)) } else { Ok(value) }
}

/// Each argument has its own allocation, because the store may keep it.
fn command(call: &Call<'_>, memory: &mut Buffer<'_>) -> Outcome<Vec<Bytes>> {
    if call.values.is_empty() {
        return Err(call.refusal("ERR Please specify at least one argument for this redis lib call"));
    }
    let mut words = call.run.words.take();
    let mut word_bytes = 0;
    for value in &call.values {
        words.push(match (value, number_of(value)) {
            (Value::String(text), _) => {
                let bytes = text.as_bytes();
                word_bytes += bytes.len();
                memory.hold_up_to(word_bytes)?;
                call.run.work(bytes.len() / 16)?;
                Bytes::copy_from_slice(&bytes)
            }
            (Value::Integer(integer), _) if integer.unsigned_abs() <= 1 << 62 => {
                Bytes::copy_from_slice(&Digits::signed(*integer))
            }
            (_, Some(number)) => Bytes::from(number::exact(number)),
            _ => return Err(call.refusal("ERR Lua redis lib command arguments must be strings or integers")),
        });
    }
    Ok(words)
}

fn tagged_reply(call: &Call<'_>, is_error: bool) -> Results {
    let (Value::String(text), 1) = (call.get(1), call.values.len()) else {
        return Ok(vec![call.tagged("err", call.text(b"ERR wrong number or type of arguments")?)?]);
    };
    if !is_error {
        return Ok(vec![call.tagged("ok", call.get(1).clone())?]);
    }
    let text = text.as_bytes();
    let text = until_zero(text.strip_prefix(b"-").unwrap_or(&text));
    let (code, mut message) =
        memchr::memchr(b' ', text).map_or((b"ERR ".as_slice(), text), |at| text.split_at(at + 1));
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    let mut error = Buffer::new(call);
    error.push(code)?;
    error.push(message)?;
    Ok(vec![call.tagged("err", error.finish()?)?])
}

fn sha1hex(call: &Call<'_>) -> Results {
    if call.values.len() != 1 {
        return Err(call.refusal("ERR wrong number of arguments"));
    }
    let mut hasher = sha1_smol::Sha1::new();
    if let Some(text) = call.as_string(call.get(1))? {
        for chunk in text.as_bytes().chunks(4096) {
            call.run.work(chunk.len() / 2)?;
            hasher.update(chunk);
        }
    }
    Ok(vec![call.text(&digest::hex(&hasher))?])
}

/// Returns the level and the line.
fn log(call: &Call<'_>) -> Outcome<(u8, Vec<u8>)> {
    if call.values.len() < 2 {
        return Err(call.refusal("ERR redis.log() requires two arguments or more."));
    }
    let level = call.as_number(call.get(1))?;
    let level = level.ok_or_else(|| call.refusal("ERR First argument must be a number (log level)."))?;
    let level @ 0..=3 = number::truncate(level) else { return Err(call.refusal("ERR Invalid log level.")) };
    let mut line = Buffer::new(call);
    for (index, value) in call.values.iter().skip(1).enumerate() {
        if let Some(text) = call.as_string(value)? {
            line.push(if index == 0 { b"" } else { b" " })?;
            line.push(&text.as_bytes())?;
        }
    }
    Ok((level as u8, line.bytes().to_vec()))
}

fn set_resp(call: &Call<'_>) -> Results {
    match only_integer(call, "setresp")? {
        version @ (2 | 3) => call.run.is_resp3.set(version == 3),
        _ => return Err(call.refusal("ERR RESP version must be 2 or 3.")),
    }
    Ok(vec![])
}

/// The store replicates all writes, so this only checks its argument.
fn set_repl(call: &Call<'_>) -> Results {
    match only_integer(call, "set_repl")? {
        0..=3 => Ok(vec![]),
        _ => {
            Err(call
                .refusal("ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."))
        }
    }
}

fn only_integer(call: &Call<'_>, name: &str) -> Outcome<i64> {
    if call.values.len() != 1 {
        return Err(call.refusal(&format!("ERR redis.{name}() requires one argument.")));
    }
    Ok(call.as_number(call.get(1))?.map_or(0, number::truncate))
}
