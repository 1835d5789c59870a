//! The full run: all pairs, and many sequences.

use slipring_merges::{Breadth, check, counting, pairs, sequence};

/// A quick first result: the next test includes these pairs.
#[test]
fn main_pairs_agree_with_the_oracle() {
    check(pairs(Breadth::Main));
}

#[test]
fn all_pairs_agree_with_the_oracle() {
    check(pairs(Breadth::All));
}

#[test]
fn many_sequences_agree_with_the_oracle() {
    check((100..5_000).map(sequence));
    check((200..3_000).map(counting));
}
