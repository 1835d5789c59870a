//! The longest common subsequence of two values, as runs of bytes that both have.

/// A run of bytes in both values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// Its position in the first value.
    pub(crate) first: usize,
    /// Its position in the second value.
    pub(crate) second: usize,
    /// Its number of bytes.
    pub(crate) length: usize,
}

/// The bytes of memory that [`common_runs`] takes for two values.
pub(crate) fn memory(first: &[u8], second: &[u8]) -> usize {
    (first.len() + 1).saturating_mul(second.len() + 1).saturating_mul(size_of::<u32>())
}

/// The runs of a longest common subsequence, from the last one to the first.
pub(crate) fn common_runs(first: &[u8], second: &[u8]) -> Vec<Run> {
    let (lengths, mut runs) = (lengths(first, second), Vec::<Run>::new());
    let length = |at: usize, other: usize| lengths.get(at * (second.len() + 1) + other);
    let (mut at, mut other) = (first.len(), second.len());
    while at > 0 && other > 0 {
        if first.get(at - 1) != second.get(other - 1) {
            let goes_up = length(at - 1, other) > length(at, other - 1);
            if goes_up {
                at -= 1
            } else {
                other -= 1
            }
            continue;
        }
        let length = match runs.pop_if(|run| (run.first, run.second) == (at, other)) {
            Some(run) => run.length + 1,
            None => 1,
        };
        (at, other) = (at - 1, other - 1);
        runs.push(Run { first: at, second: other, length });
    }
    runs
}

/// The greatest lengths of common subsequences of the beginnings of both values: a row for each beginning of the first one.
fn lengths(first: &[u8], second: &[u8]) -> Vec<u32> {
    let width = second.len() + 1;
    let mut lengths = Vec::with_capacity((first.len() + 1) * width);
    lengths.resize(width, 0);
    for byte in first {
        let mut last = 0;
        lengths.push(last);
        for other in second {
            let [before, above] =
                [width + 1, width].map(|back| lengths.get(lengths.len() - back).copied().unwrap_or_default());
            last = if byte == other { before + 1 } else { last.max(above) };
            lengths.push(last);
        }
    }
    lengths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_those_of_the_redis_manual() {
        let run = |first, second, length| Run { first, second, length };
        assert_eq!(common_runs(b"ohmytext", b"mynewtext"), [run(4, 5, 4), run(2, 0, 2)]);
        assert_eq!(common_runs(b"abc", b"abc"), [run(0, 0, 3)]);
        assert!(common_runs(b"abc", b"").is_empty() && common_runs(b"a", b"b").is_empty());
    }
}
