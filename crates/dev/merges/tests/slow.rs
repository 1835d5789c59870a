//! The full run: all pairs, and many sequences.

use slipring_merges::{Breadth, check, pairs, sequence};

#[test]
fn all_pairs_agree_with_the_oracle() {
    check(pairs(Breadth::All));
}

#[test]
fn many_sequences_agree_with_the_oracle() {
    check((1_000..50_000).map(sequence));
}
