//! The first line of a script or a library, such as `#!lua flags=no-writes`.

use crate::flags::Flags;

/// Returns the source without its header. The line break stays, so that line numbers are right.
pub(crate) fn code(source: &[u8]) -> &[u8] {
    split(source).filter(|_| source.starts_with(b"#!")).map_or(source, |(_, code)| code)
}

/// Returns the flags of a script, or `None` if it has no header.
pub(crate) fn script_flags(source: &[u8]) -> Result<Option<Flags>, String> {
    if !source.starts_with(b"#!") {
        return Ok(None);
    }
    let (line, _) = split(source).ok_or("ERR Invalid script shebang")?;
    let mut words = words(line).ok_or("ERR Invalid engine in script shebang")?.into_iter();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = Flags::default();
    for word in words {
        let names =
            word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
        if let Some(name) = names.split(',').find(|name| !names.is_empty() && !flags.set(name.as_bytes())) {
            return Err(format!("ERR Unexpected flag in script shebang: {name}"));
        }
    }
    Ok(Some(flags))
}

pub(crate) fn library_name(source: &[u8]) -> Result<String, String> {
    if !source.starts_with(b"#!") {
        return Err("ERR Missing library metadata".into());
    }
    let words = split(source).and_then(|(line, _)| words(line));
    let mut words = words.ok_or("ERR Invalid library metadata")?.into_iter();
    let engine = words.next().unwrap_or_default();
    let mut name = None;
    for word in words {
        match word.split_at_checked(5) {
            Some((key, value)) if key.eq_ignore_ascii_case("name=") => {
                if name.replace(value.to_owned()).is_some() {
                    return Err("ERR Invalid metadata value, name argument was given multiple times".into());
                }
            }
            _ => return Err(format!("ERR Invalid metadata value given: {word}")),
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    check_name(name.as_bytes())?;
    if !engine.eq_ignore_ascii_case("#!lua") {
        return Err(format!("ERR Engine '{}' not found", engine.get(2..).unwrap_or_default()));
    }
    Ok(name)
}

/// Checks the name of a library or of a function.
pub(crate) fn check_name(name: &[u8]) -> Result<(), &'static str> {
    if name.is_empty() || !name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
        return Err(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least \
                    one character long",
        );
    }
    Ok(())
}

fn split(source: &[u8]) -> Option<(&[u8], &[u8])> {
    source.split_at_checked(memchr::memchr(b'\n', source)?)
}

/// Splits at spaces outside quotes. Returns `None` if a quote stays open.
fn words(line: &[u8]) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for letter in String::from_utf8_lossy(line).chars() {
        match quote {
            Some(open) if letter == open => quote = None,
            None if letter == '"' || letter == '\'' => quote = Some(letter),
            None if letter.is_ascii_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(if letter == '\r' { ' ' } else { letter }),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}
