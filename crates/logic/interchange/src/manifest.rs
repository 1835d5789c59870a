//! The manifest of an append-only folder: one line for each file, with pairs of a name and a value.

/// The names of the files in the order of loading: the base, and then the increments.
///
/// # Errors
/// The number of a line that is invalid, or that names a file in another folder.
pub fn files(text: &str) -> Result<Vec<String>, usize> {
    let mut files = Vec::new();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let words = words(line);
        let value =
            |name: &str| words.as_chunks().0.iter().find(|[own, _]| own == name).map(|[_, value]| value);
        let name = value("file").filter(|name| !name.contains('/')).ok_or(number)?.clone();
        match value("type").map(String::as_str) {
            Some("b") => files.insert(0, name),
            Some("i") => files.push(name),
            // A rewrite has replaced this file.
            Some("h") => {}
            _ => return Err(number),
        }
    }
    Ok(files)
}

/// A name with spaces is in quotes, and its bytes outside of ASCII have the form `\xNN`.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), Vec::new(), false);
    let mut bytes = line.bytes().chain(*b" ");
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' if is_quoted => word.extend(match bytes.next() {
                Some(b'x') => {
                    let digits: String = bytes.by_ref().take(2).map(char::from).collect();
                    u8::from_str_radix(&digits, 16).ok()
                }
                other => other,
            }),
            b' ' if !is_quoted => {
                words.push(String::from_utf8_lossy(&std::mem::take(&mut word)).into_owned())
            }
            _ => word.push(byte),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_comes_first_and_history_is_left_out() {
        let text = "file a.2.aof seq 2 type i startoffset 7\r\n\nfile old seq 1 type h\nfile \"b \\xc3\\xa9\" seq 2 type b";
        assert_eq!(files(text), Ok(vec!["b é".to_owned(), "a.2.aof".to_owned()]));
    }

    #[test]
    fn invalid_line_is_named() {
        assert_eq!(files("# note\nfile ../a seq 1 type b"), Err(2));
        assert_eq!(files("file a seq 1"), Err(1));
    }
}
