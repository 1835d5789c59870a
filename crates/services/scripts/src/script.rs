//! Scripts for `EVAL`.

use bytes::Bytes;

use crate::digest::sha1_hex;
use crate::engine::{Engine, Entry, Kind};
use crate::flags::Flags;
use crate::host::{Host, Invocation, Stopped};
use crate::{compiler, header};

/// A script that compiles. Any thread can run it.
#[derive(Clone, Debug)]
pub struct Script {
    /// The SHA-1 of the body, in lowercase hexadecimal digits.
    pub sha: [u8; 40],
    /// The source, with its `#!lua` line.
    pub body: Bytes,
    /// The declared flags, if the script has a `#!lua` line.
    pub flags: Option<Flags>,
}

impl Script {
    /// Checks a script. The error is the text of an error reply, with its code.
    pub fn compile(body: Bytes) -> Result<Self, String> {
        compiler::check_length(&body)
            .map_err(|text| format!("ERR Error compiling script (new function): {text}"))?;
        let (flags, sha) = (header::script_flags(&body)?, sha1_hex(&body));
        Engine::with(|engine| engine.chunk(Kind::Script, sha, &body).map(drop))?;
        Ok(Self { sha, body, flags })
    }

    /// Runs the script and appends its reply, which may be an error reply. After a stop, `reply` is as it was.
    pub fn run(
        &self,
        invocation: &Invocation<'_>,
        host: &mut dyn Host,
        reply: &mut Vec<u8>,
    ) -> Result<(), Stopped> {
        Engine::with(|engine| {
            let chunk = engine.chunk(Kind::Script, self.sha, &self.body);
            engine.answer(&self.body, invocation, host, reply, |keys, arguments| {
                let chunk = match chunk {
                    Ok(chunk) => chunk,
                    Err(text) => return Ok(Err(text.into_bytes())),
                };
                engine.call(Entry::Script, &chunk, &self.sha, (keys, arguments))
            })
        })
    }
}
