//! The functions of `string` that could run for long without the hook in their C form.

use mlua::{LuaString, Value};

use crate::buffer::Buffer;
use crate::catch;
use crate::native::{Call, Module, Results, is_true, type_name, until_zero};
use crate::pattern::{Capture, Matcher};
use crate::run::{Fault, Outcome};

/// The prelude moves these functions into `string`. `protected_call` is the `pcall` of the engine.
pub(crate) fn install(module: &Module<'_>, protected_call: mlua::Function) -> mlua::Result<()> {
    module.define("find", |call| find(call, true))?;
    module.define("match", |call| find(call, false))?;
    module
        .define("gmatch", |call| Ok(vec![Value::String(call.string(1)?), Value::String(call.string(2)?)]))?;
    module.define("match_next", match_next)?;
    module.define("rep", repeat)?;
    let index: mlua::Function =
        module.lua.load("local t, k = ... return t[k]").set_name(catch::PRELUDE).into_function()?;
    module.define("gsub", move |call| {
        substitute(call, &Callbacks { protected_call: &protected_call, index: &index })
    })
}

/// Calls into the script. `mlua` would turn the value of an error into text, so each call is protected.
struct Callbacks<'a> {
    protected_call: &'a mlua::Function,
    index: &'a mlua::Function,
}

impl Callbacks<'_> {
    fn call(&self, call: &Call<'_>, function: &mlua::Function, arguments: Vec<Value>) -> Outcome<Value> {
        // A function in C never reaches the hook.
        call.run.step(call.lua)?;
        match self.protected_call.call((function, mlua::MultiValue::from_vec(arguments)))? {
            (true, value) => Ok(value),
            (false, error) => Err(Fault::Value(catch::resolve(call.lua, call.run, error)?)),
        }
    }
}

fn find(call: &Call<'_>, has_positions: bool) -> Results {
    let (subject, whole_pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let (length, start) = (subject.len() as i64, call.integer_or(3, 1)?);
    let start = (if start < 0 { start + length } else { start - 1 }).clamp(0, length) as usize;
    call.run.work(whole_pattern.len())?;
    let pattern = until_zero(&whole_pattern);
    let positions =
        |start: usize, end: usize| vec![Value::Number(start as f64 + 1.0), Value::Number(end as f64)];
    if has_positions && (is_true(call.get(4)) || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte))) {
        let rest = subject.get(start..).unwrap_or_default();
        let found = memchr::memmem::find(rest, &whole_pattern);
        call.run.work(found.unwrap_or(rest.len()) / 16)?;
        return Ok(
            found.map_or(vec![Value::Nil], |at| positions(start + at, start + at + whole_pattern.len()))
        );
    }
    let anchored = pattern.strip_prefix(b"^");
    let mut matcher = Matcher::new(call.run, &subject, anchored.unwrap_or(pattern));
    match matcher.search(start, anchored.is_some())? {
        None => Ok(vec![Value::Nil]),
        Some(span) if !has_positions => captures(call, &matcher, span),
        Some((start, end)) if matcher.captures.is_empty() => Ok(positions(start, end)),
        Some(span) => Ok([positions(span.0, span.1), captures(call, &matcher, span)?].concat()),
    }
}

/// One step of `gmatch`. Returns the offset for the next step, and the captures.
fn match_next(call: &Call<'_>) -> Results {
    let (subject, pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    call.run.work(pattern.len() / 16)?;
    let mut matcher = Matcher::new(call.run, &subject, until_zero(&pattern));
    let Some((start, end)) = matcher.search(call.integer(3)? as usize, false)? else { return Ok(vec![]) };
    let mut results = captures(call, &matcher, (start, end))?;
    results.insert(0, Value::Number(end.max(start + 1) as f64));
    Ok(results)
}

fn substitute(call: &Call<'_>, callbacks: &Callbacks<'_>) -> Results {
    let (subject, pattern) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let count_max = call.integer_or(4, subject.len() as i64 + 1)? as i32;
    let template = call.as_string(call.get(3))?;
    if template.is_none() && !call.get(3).is_table() && !call.get(3).is_function() {
        return Err(Fault::Argument(3, "string/function/table expected".into()));
    }
    call.run.work(pattern.len() / 16)?;
    let pattern = until_zero(&pattern);
    let anchored = pattern.strip_prefix(b"^");
    let mut matcher = Matcher::new(call.run, &subject, anchored.unwrap_or(pattern));
    let (mut output, mut count, mut at, mut copied) = (Buffer::new(call), 0, 0, 0);
    while count < count_max && at <= subject.len() {
        let Some((start, end)) = matcher.search(at, anchored.is_some())? else { break };
        output.push(subject.get(copied..start).unwrap_or_default())?;
        match &template {
            Some(template) => expand(call, &matcher, (start, end), template, &mut output)?,
            None => output.push(&replacement(call, &matcher, (start, end), callbacks)?.as_bytes())?,
        }
        (count, at, copied) = (count + 1, end.max(start + 1), end);
        if anchored.is_some() {
            break;
        }
    }
    output.push(subject.get(copied..).unwrap_or_default())?;
    Ok(vec![output.finish()?, Value::Number(count.into())])
}

fn expand(
    call: &Call<'_>,
    matcher: &Matcher<'_>,
    span: (usize, usize),
    template: &LuaString,
    output: &mut Buffer<'_>,
) -> Outcome<()> {
    let template = template.as_bytes();
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next().unwrap_or(0)) {
            Some(b'0') => output.push(matcher.subject.get(span.0..span.1).unwrap_or_default())?,
            Some(digit @ b'1'..=b'9') => {
                if let Some(text) =
                    call.as_string(&capture(call, matcher, span, usize::from(digit - b'1'))?)?
                {
                    output.push(&text.as_bytes())?;
                }
            }
            escaped => output.push(&[escaped.unwrap_or(byte)])?,
        }
    }
    Ok(())
}

fn replacement(
    call: &Call<'_>,
    matcher: &Matcher<'_>,
    span: (usize, usize),
    callbacks: &Callbacks<'_>,
) -> Outcome<LuaString> {
    let mut value = match call.get(3) {
        Value::Function(function) => callbacks.call(call, function, captures(call, matcher, span)?)?,
        table => {
            callbacks.call(call, callbacks.index, vec![table.clone(), capture(call, matcher, span, 0)?])?
        }
    };
    if !is_true(&value) {
        value = call.text(matcher.subject.get(span.0..span.1).unwrap_or_default())?;
    }
    call.as_string(&value)?
        .ok_or_else(|| Fault::Message(format!("invalid replacement value (a {})", type_name(&value))))
}

/// A pattern without captures has the whole match as its only capture.
fn captures(call: &Call<'_>, matcher: &Matcher<'_>, span: (usize, usize)) -> Results {
    (0..matcher.captures.len().max(1)).map(|index| capture(call, matcher, span, index)).collect()
}

fn capture(call: &Call<'_>, matcher: &Matcher<'_>, span: (usize, usize), index: usize) -> Outcome<Value> {
    let (start, end) = match matcher.captures.get(index) {
        Some(&Capture::Closed(start, end)) => (start, end),
        Some(&Capture::Position(at)) => return Ok(Value::Number(at as f64 + 1.0)),
        Some(Capture::Open(_)) => return Err("unfinished capture".into()),
        None if index == 0 => span,
        None => return Err("invalid capture index".into()),
    };
    call.text(matcher.subject.get(start..end).unwrap_or_default())
}

fn repeat(call: &Call<'_>) -> Results {
    let text = call.string(1)?.as_bytes();
    let count = usize::try_from(call.integer(2)? as i32).unwrap_or(0);
    let mut memory = Buffer::new(call);
    memory.hold(text.len().saturating_mul(count))?;
    let result = call.text(&text.repeat(count))?;
    // The hook must learn of a huge string before the script can use it.
    call.run.step(call.lua)?;
    Ok(vec![result])
}
