//! Doubles as text.

use slipring_formats::double::{parse, parse_bound, text};

use crate::table::rows;

#[test]
fn scores_have_the_texts_of_redis() {
    for row in rows(include_str!("../../testdata/scores.txt")) {
        assert_eq!(parse(row[0].as_bytes()).map_or("refused".to_owned(), text), row[1], "{}", row[0]);
    }
}

#[test]
fn bounds_allow_more_than_scores() {
    for (bound, number) in
        [("", 0.0), (" \t1", 1.0), ("1e400", f64::INFINITY), ("1e-400", 0.0), ("2\0x", 2.0)]
    {
        assert_eq!(
            (parse(bound.as_bytes()), parse_bound(bound.as_bytes())),
            (None, Some(number)),
            "{bound:?}"
        );
    }
    for bound in [" ", "1 ", "nan", "(1"] {
        assert_eq!(parse_bound(bound.as_bytes()), None, "{bound:?}");
    }
}

#[test]
fn text_reads_back_as_the_same_double() {
    let mut random = fastrand::Rng::with_seed(1);
    let powers_of_two = (0..2047).map(|exponent| exponent << 52).chain((0..52).map(|bit| 1 << bit));
    for bits in powers_of_two.chain((0..50_000).map(|_| random.u64(..))) {
        let number = f64::from_bits(bits);
        assert_eq!(parse(text(number).as_bytes()).map(f64::to_bits), (!number.is_nan()).then_some(bits));
    }
}
