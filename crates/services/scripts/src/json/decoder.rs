//! `cjson.decode`. Like Redis, it accepts hexadecimal numbers, `nan` and `inf`, and its errors name tokens.

use mlua::Value;

use super::settings::{Settings, Switch};
use crate::buffer::Buffer;
use crate::limits::DEPTH_MAX;
use crate::native::{Call, VALUE_WORK};
use crate::run::{Fault, Outcome};

pub(super) fn decode(call: &Call<'_>, settings: Settings, input: &[u8]) -> Outcome<Value> {
    if let [0, _, ..] | [_, 0, ..] = input {
        return Err("JSON parser does not support UTF-16 or UTF-32".into());
    }
    let mut decoder = Decoder { call, settings, input, at: 0, token_start: 0 };
    let first = decoder.token()?;
    let value = decoder.value(first, 1)?;
    match decoder.token()? {
        Token::Mark(0) => Ok(value),
        token => Err(decoder.unexpected("the end", &token)),
    }
}

enum Token {
    /// Punctuation, or 0 at the end.
    Mark(u8),
    Scalar(Value),
    Invalid(&'static str),
}

struct Decoder<'a> {
    call: &'a Call<'a>,
    settings: Settings,
    input: &'a [u8],
    at: usize,
    token_start: usize,
}

impl<'a> Decoder<'a> {
    fn value(&mut self, token: Token, depth: usize) -> Outcome<Value> {
        let (close, separator) = match token {
            Token::Scalar(value) => return Ok(value),
            Token::Mark(b'[') => (b']', "comma or array end"),
            Token::Mark(b'{') => (b'}', "comma or object end"),
            token => return Err(self.unexpected("value", &token)),
        };
        if depth > self.settings.decode_depth_max.min(DEPTH_MAX) {
            let at = self.at;
            return Err(Fault::Message(format!(
                "Found too many nested data structures ({depth}) at character {at}"
            )));
        }
        let table = self.call.lua.create_table()?;
        for index in 1.. {
            match self.token()? {
                Token::Mark(mark) if mark == close && index == 1 => break,
                token if close == b']' => table.raw_seti(index, self.value(token, depth + 1)?)?,
                token => {
                    let key = self.key(token)?;
                    let token = self.token()?;
                    table.raw_set(key, self.value(token, depth + 1)?)?;
                }
            }
            match self.token()? {
                Token::Mark(b',') => {}
                Token::Mark(mark) if mark == close => break,
                token => return Err(self.unexpected(separator, &token)),
            }
        }
        Ok(Value::Table(table))
    }

    #[inline(never)]
    fn key(&mut self, token: Token) -> Outcome<Value> {
        let Token::Scalar(key @ Value::String(_)) = token else {
            return Err(self.unexpected("object key string", &token));
        };
        match self.token()? {
            Token::Mark(b':') => Ok(key),
            token => Err(self.unexpected("colon", &token)),
        }
    }

    /// This is not inlined, to keep the recursive frames small.
    #[inline(never)]
    fn token(&mut self) -> Outcome<Token> {
        let spaces = self.rest().iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        self.call.run.work(VALUE_WORK + spaces)?;
        self.at += spaces;
        self.token_start = self.at;
        let (token, length) = match self.rest() {
            [] | [0, ..] => (Token::Mark(0), 0),
            [mark @ (b'[' | b']' | b'{' | b'}' | b',' | b':'), ..] => (Token::Mark(*mark), 1),
            [b'"', ..] => return self.string(),
            rest if rest.starts_with(b"true") => (Token::Scalar(Value::Boolean(true)), 4),
            rest if rest.starts_with(b"false") => (Token::Scalar(Value::Boolean(false)), 5),
            rest if rest.starts_with(b"null") => (Token::Scalar(Value::NULL), 4),
            _ => return self.number(),
        };
        self.at += length;
        Ok(token)
    }

    fn number(&mut self) -> Outcome<Token> {
        let rest = self.rest();
        let sign = usize::from(matches!(rest, [b'-' | b'+', ..]));
        let unsigned = rest.get(sign..).unwrap_or_default();
        let starts_with = |word: &&str| {
            unsigned.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
        };
        let word = ["infinity", "inf", "nan"].into_iter().find(starts_with);
        let is_invalid = word.is_some()
            || rest.starts_with(b"+")
            || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..]);
        let looks_like_number = matches!(rest, [b'-' | b'0'..=b'9', ..]);
        if is_invalid && self.settings.decode_invalid_numbers == Switch::Off
            || !is_invalid && !looks_like_number
        {
            return Ok(Token::Invalid(if looks_like_number { "invalid number" } else { "invalid token" }));
        }
        let length = sign + word.map_or_else(|| number_length(unsigned), str::len);
        self.call.run.work(length)?;
        self.at += length;
        let text = rest.get(..length).unwrap_or_default();
        let number = match std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()) {
            None => self.call.as_number(&self.call.text(text)?)?,
            number => number,
        };
        Ok(number.map_or(Token::Invalid("invalid number"), |number| Token::Scalar(Value::Number(number))))
    }

    fn string(&mut self) -> Outcome<Token> {
        let mut text = Buffer::new(self.call);
        self.at += 1;
        loop {
            let rest = self.rest();
            let (plain, rest) = rest.split_at(memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len()));
            self.at += plain.len();
            // A string without escapes needs no copy.
            if text.bytes().is_empty() && rest.starts_with(b"\"") {
                self.at += 1;
                return self.call.text(plain).map(Token::Scalar);
            }
            text.push(plain)?;
            let escape = match rest {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => unicode_escape(rest).ok_or("invalid unicode escape code"),
                [b'\\', letter @ (b'"' | b'\\' | b'/'), ..] => Ok((char::from(*letter), 2)),
                [b'\\', b'b', ..] => Ok(('\x08', 2)),
                [b'\\', b't', ..] => Ok(('\t', 2)),
                [b'\\', b'n', ..] => Ok(('\n', 2)),
                [b'\\', b'f', ..] => Ok(('\x0c', 2)),
                [b'\\', b'r', ..] => Ok(('\r', 2)),
                [b'\\', ..] => Err("invalid escape code"),
                _ => Err("unexpected end of string"),
            };
            match escape {
                Ok((letter, length)) => {
                    text.push(letter.encode_utf8(&mut [0; 4]).as_bytes())?;
                    self.at += length;
                }
                Err(reason) => {
                    self.token_start = self.at;
                    return Ok(Token::Invalid(reason));
                }
            }
        }
        self.at += 1;
        Ok(Token::Scalar(text.finish()?))
    }

    fn rest(&self) -> &'a [u8] {
        self.input.get(self.at..).unwrap_or_default()
    }

    #[cold]
    fn unexpected(&self, expected: &str, token: &Token) -> Fault {
        let found = match token {
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(b',') => "T_COMMA",
            Token::Mark(_) => "T_END",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::Invalid(reason) => reason,
        };
        Fault::Message(format!("Expected {expected} but found {found} at character {}", self.token_start + 1))
    }
}

/// Returns the length of the number without a sign at the start of `text`.
fn number_length(text: &[u8]) -> usize {
    let digits = |start: usize, radix| {
        start + text.iter().skip(start).take_while(|byte| char::from(**byte).is_digit(radix)).count()
    };
    if matches!(text, [b'0', b'x' | b'X', digit, ..] if digit.is_ascii_hexdigit()) {
        return digits(2, 16);
    }
    let whole = digits(0, 10);
    let end = if text.get(whole) == Some(&b'.') { digits(whole + 1, 10) } else { whole };
    match text.get(end..) {
        Some([b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..]) => {
            digits(end + 2, 10)
        }
        _ => end,
    }
}

/// Returns the character and the length of its escape, which may be a pair of surrogates.
fn unicode_escape(text: &[u8]) -> Option<(char, usize)> {
    let unit = |start: usize| {
        let digits = text.get(start..start + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    };
    let letter = char::decode_utf16([unit(0)?].into_iter().chain(unit(6))).next()?.ok()?;
    Some((letter, 6 * letter.len_utf16()))
}
