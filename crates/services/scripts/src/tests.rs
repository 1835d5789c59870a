//! Tests through the public interface, with a host that knows a few commands.

mod formats;
mod replies;
mod sandbox;

use bytes::Bytes;

use crate::{Host, Interrupted, Invocation, Script, Stopped};

#[derive(Default)]
struct TestHost {
    ticks: usize,
    ticks_max: Option<usize>,
    calls: usize,
    /// The most memory that the host grants, and never more than a run asks for.
    budget: Option<usize>,
    granted: usize,
    lines: Vec<(u8, Vec<u8>)>,
}

impl Host for TestHost {
    fn call(&mut self, command: &[Bytes], is_resp3: bool, reply: &mut Vec<u8>) -> Result<(), Interrupted> {
        self.calls += 1;
        let words: Vec<&[u8]> = command.iter().map(|word| &word[..]).collect();
        let text = match (words.as_slice(), is_resp3) {
            ([b"stop"], _) => return Err(Interrupted),
            ([b"raw", bytes], _) => bytes.to_vec(),
            ([b"echo", bytes], _) => [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat(),
            ([b"ping"], _) => "+PONG\r\n".into(),
            ([b"exists", ..], _) => ":0\r\n".into(),
            ([b"get", _], false) => "$-1\r\n".into(),
            ([b"get", _], true) => "_\r\n".into(),
            ([b"hgetall", b"h"], false) => "*2\r\n$1\r\nf\r\n$1\r\nv\r\n".into(),
            ([b"hgetall", b"h"], true) => "%1\r\n$1\r\nf\r\n$1\r\nv\r\n".into(),
            ([b"smembers", _], true) => "~1\r\n$1\r\nm\r\n".into(),
            ([b"zscore", ..], true) => ",1.5\r\n".into(),
            _ => "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n".into(),
        };
        reply.extend(text);
        Ok(())
    }

    fn may_run(&mut self, _: &[Bytes]) -> Result<bool, &'static str> {
        Ok(true)
    }

    fn tick(&mut self) -> Result<(), Interrupted> {
        self.ticks += 1;
        if self.ticks_max.is_some_and(|most| self.ticks > most) { Err(Interrupted) } else { Ok(()) }
    }

    fn grant(&mut self, needed: usize, wanted: usize) -> Result<usize, Interrupted> {
        let Some(budget) = self.budget else { return Ok(crate::MEMORY_BYTES_MAX) };
        self.granted = wanted.clamp(self.granted, budget);
        if needed <= budget { Ok(self.granted) } else { Err(Interrupted) }
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.lines.push((level, text.to_vec()));
    }
}

static KEYS: [Bytes; 1] = [Bytes::from_static(b"k")];

fn invocation(arguments: &[Bytes]) -> Invocation<'_> {
    Invocation { keys: &KEYS, arguments, is_resp3: false, seed: 1, reply_bytes_max: 1 << 20 }
}

fn compile(source: &str) -> Script {
    Script::compile(Bytes::copy_from_slice(source.as_bytes())).unwrap()
}

fn run_with(source: &str, arguments: &[Bytes], host: &mut TestHost) -> Result<String, Stopped> {
    let mut reply = Vec::new();
    let result = compile(source).run(&invocation(arguments), host, &mut reply);
    assert_eq!(result.is_err(), reply.is_empty());
    result.map(|()| show(&reply))
}

fn run(source: &str) -> Result<String, Stopped> {
    run_with(source, &[], &mut TestHost::default())
}

/// Writes a reply as the table of replies does.
fn show(reply: &[u8]) -> String {
    let show = |byte: &u8| match byte {
        32..127 => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    reply.iter().map(show).collect::<String>().replace("\\x0d\\x0a", "|")
}
