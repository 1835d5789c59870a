//! The patterns of Lua 5.1. Unlike the matcher of the engine, this one counts its work and limits its recursion.

use crate::limits::DEPTH_MAX;
use crate::run::{Outcome, Run};

const CAPTURES_MAX: usize = 32;

#[derive(Clone, Copy)]
pub(crate) enum Capture {
    Open(usize),
    Closed(usize, usize),
    Position(usize),
}

/// A matcher that backtracks. `at` is an index into the subject, and `item` an index into the pattern.
pub(crate) struct Matcher<'a> {
    run: &'a Run,
    pub(crate) subject: &'a [u8],
    pattern: &'a [u8],
    pub(crate) captures: Vec<Capture>,
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(run: &'a Run, subject: &'a [u8], pattern: &'a [u8]) -> Self {
        Self { run, subject, pattern, captures: Vec::new() }
    }

    /// Returns the end of the match that starts at `at`.
    pub(crate) fn match_at(&mut self, at: usize) -> Outcome<Option<usize>> {
        self.captures.clear();
        self.rest(at, 0, 0)
    }

    /// Returns the start and the end of the first match from `at` on.
    pub(crate) fn search(&mut self, at: usize, is_anchored: bool) -> Outcome<Option<(usize, usize)>> {
        for start in at..=if is_anchored { at } else { self.subject.len() } {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some((start, end)));
            }
        }
        Ok(None)
    }

    fn rest(&mut self, mut at: usize, mut item: usize, depth: usize) -> Outcome<Option<usize>> {
        if depth > DEPTH_MAX {
            return Err("pattern too complex".into());
        }
        loop {
            self.run.work(2)?;
            let next = match self.pattern.get(item..).unwrap_or_default() {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', ..] => return self.open(Capture::Position(at), at, item + 2, depth),
                [b'(', ..] => return self.open(Capture::Open(at), at, item + 1, depth),
                [b')', ..] => return self.close(at, item + 1, depth),
                [b'%', b'b', open, close, ..] => self.balanced(at, *open, *close)?.map(|end| (end, item + 4)),
                [b'%', b'b', ..] => return Err("unbalanced pattern".into()),
                [b'%', b'f', b'[', ..] => self.frontier(at, item + 2)?.map(|end| (at, end)),
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern".into()),
                [b'%', digit @ b'0'..=b'9', ..] => self.repeated(at, *digit)?.map(|end| (end, item + 2)),
                _ => {
                    let class = self.class(item)?;
                    let end = item + class.len();
                    match self.pattern.get(end) {
                        Some(b'*') => return self.longest(at, 0, class, end + 1, depth),
                        Some(b'+') => return self.longest(at, 1, class, end + 1, depth),
                        Some(b'-') => return self.shortest(at, class, end + 1, depth),
                        Some(b'?') => {
                            if self.accepts(class, at)?
                                && let Some(found) = self.rest(at + 1, end + 1, depth + 1)?
                            {
                                return Ok(Some(found));
                            }
                            Some((at, end + 1))
                        }
                        _ => self.accepts(class, at)?.then_some((at + 1, end)),
                    }
                }
            };
            let Some(next) = next else { return Ok(None) };
            (at, item) = next;
        }
    }

    fn longest(
        &mut self,
        at: usize,
        least: usize,
        class: &[u8],
        item: usize,
        depth: usize,
    ) -> Outcome<Option<usize>> {
        let mut end = at;
        while self.accepts(class, end)? {
            end += 1;
        }
        for end in (at + least..=end).rev() {
            if let Some(found) = self.rest(end, item, depth + 1)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, class: &[u8], item: usize, depth: usize) -> Outcome<Option<usize>> {
        loop {
            let found = self.rest(at, item, depth + 1)?;
            if found.is_some() || !self.accepts(class, at)? {
                return Ok(found);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, item: usize, depth: usize) -> Outcome<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return Err("too many captures".into());
        }
        self.captures.push(capture);
        let found = self.rest(at, item, depth + 1)?;
        if found.is_none() {
            self.captures.pop();
        }
        Ok(found)
    }

    fn close(&mut self, at: usize, item: usize, depth: usize) -> Outcome<Option<usize>> {
        let open = self.captures.iter_mut().enumerate().rev().find_map(|(index, capture)| {
            let Capture::Open(start) = *capture else { return None };
            *capture = Capture::Closed(start, at);
            Some((index, start))
        });
        let (index, start) = open.ok_or("invalid pattern capture")?;
        let found = self.rest(at, item, depth + 1)?;
        if let (None, Some(capture)) = (found, self.captures.get_mut(index)) {
            *capture = Capture::Open(start);
        }
        Ok(found)
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Outcome<Option<usize>> {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1_usize;
        for (index, byte) in self.subject.iter().enumerate().skip(at + 1) {
            self.run.work(1)?;
            level = if *byte == close { level - 1 } else { level + usize::from(*byte == open) };
            if level == 0 {
                return Ok(Some(index + 1));
            }
        }
        Ok(None)
    }

    fn frontier(&self, at: usize, item: usize) -> Outcome<Option<usize>> {
        let class = self.class(item)?;
        let has = |index: usize| is_in_class(class, self.subject.get(index).copied().unwrap_or(0));
        Ok((!has(at.wrapping_sub(1)) && has(at)).then_some(item + class.len()))
    }

    fn repeated(&self, at: usize, digit: u8) -> Outcome<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(&Capture::Closed(start, end)) => {
                self.run.work((end - start) / 16)?;
                let after = at + end - start;
                Ok((self.subject.get(at..after) == self.subject.get(start..end)).then_some(after))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err("invalid capture index".into()),
        }
    }

    /// Returns the part of the pattern that matches one byte.
    fn class(&self, item: usize) -> Outcome<&'a [u8]> {
        let rest = self.pattern.get(item..).unwrap_or_default();
        let length = match rest {
            [b'%'] => return Err("malformed pattern (ends with '%')".into()),
            [b'%', ..] => 2,
            [b'[', ..] => {
                // The first member of a set may be a bracket.
                let mut end = if rest.get(1) == Some(&b'^') { 2 } else { 1 };
                loop {
                    self.run.work(1)?;
                    end +=
                        if *rest.get(end).ok_or("malformed pattern (missing ']')")? == b'%' { 2 } else { 1 };
                    if rest.get(end) == Some(&b']') {
                        break end + 1;
                    }
                }
            }
            _ => 1,
        };
        Ok(rest.get(..length).unwrap_or_default())
    }

    fn accepts(&self, class: &[u8], at: usize) -> Outcome<bool> {
        self.run.work(class.len())?;
        Ok(self.subject.get(at).is_some_and(|byte| is_in_class(class, *byte)))
    }
}

fn is_in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => is_in_named_class(*letter, byte),
        [b'[', b'^', members @ ..] => !is_in_set(members, byte),
        [b'[', members @ ..] => is_in_set(members, byte),
        _ => class == [byte],
    }
}

/// `members` ends with the closing bracket.
fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, length) = match members {
            [] | [_] => return false,
            [b'%', letter, ..] => (is_in_named_class(*letter, byte), 2),
            [low, b'-', high, _, ..] => ((*low..=*high).contains(&byte), 3),
            [member, ..] => (*member == byte, 1),
        };
        if is_member {
            return true;
        }
        members = members.get(length..).unwrap_or_default();
    }
}

fn is_in_named_class(letter: u8, byte: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_member == letter.is_ascii_lowercase()
}
