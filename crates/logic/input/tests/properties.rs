//! Each ordinary form of a value gives the same result as its clean form, and no input causes a panic.

use std::io::{self, BufReader};
use std::net::IpAddr;
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed};
use slipring_input::{address, boolean, duration, number, rate, size, text};

const SIZES: [(&str, u64); 14] = [
    ("B", 1),
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("K", 1 << 10),
    ("M", 1 << 20),
    ("G", 1 << 30),
    ("Ki", 1 << 10),
    ("Mi", 1 << 20),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];
const TIMES_MS: [(&str, u64); 11] = [
    ("ms", 1),
    ("s", 1_000),
    ("sec", 1_000),
    ("seconds", 1_000),
    ("m", 60_000),
    ("min", 60_000),
    ("h", 3_600_000),
    ("H", 3_600_000),
    ("d", 86_400_000),
    ("Days", 86_400_000),
    ("w", 604_800_000),
];

/// A text in each encoding.
fn saved(text: &str) -> Vec<Vec<u8>> {
    let marked = format!("\u{feff}{text}");
    let mut files = vec![text.as_bytes().to_vec(), marked.as_bytes().to_vec()];
    for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        files.push(marked.encode_utf16().flat_map(bytes).collect());
    }
    files
}

/// The lines of a file that arrives in pieces of this length.
fn lines_of(file: &[u8], piece_bytes: usize) -> io::Result<Vec<String>> {
    let lines = text::lines(BufReader::with_capacity(piece_bytes, file))?;
    lines.map(|line| Ok(String::from_utf8_lossy(&line?).into_owned())).collect()
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn size_is_its_number_times_its_unit(amount in 0..1_u64 << 23, (name, unit) in select(&SIZES[..]), gap in " ?") {
        for name in [name.to_owned(), name.to_lowercase(), name.to_uppercase()] {
            prop_assert_eq!(size::parse(&format!("{gap}{amount}{gap}{name}{gap}")), Ok(amount * unit));
            let half = size::parse(&format!("{amount}.5{name}")).ok();
            prop_assert_eq!(half, (unit > 1).then_some(amount * unit + unit / 2));
        }
    }

    #[test]
    fn duration_is_the_sum_of_its_terms(
        terms in prop::collection::vec((0..100_000_u64, select(&TIMES_MS[..])), 1..4),
        gap in " ?",
    ) {
        let text: String = terms.iter().map(|(amount, (name, _))| format!("{amount}{gap}{name}{gap}")).collect();
        let sum: u64 = terms.iter().map(|(amount, (_, unit))| amount * unit).sum();
        prop_assert_eq!(duration::milliseconds(&text), Ok(sum));
        prop_assert_eq!(duration::seconds(&text).ok(), sum.is_multiple_of(1_000).then_some(sum / 1_000));
    }

    #[test]
    fn number_alone_keeps_its_meaning(amount: u64) {
        let text = amount.to_string();
        for grammar in [number::parse, size::parse, duration::milliseconds, duration::seconds] {
            prop_assert_eq!(grammar(&text), Ok(amount));
        }
        prop_assert_eq!(rate::per_second(&text).ok(), u32::try_from(amount).ok());
        prop_assert!(duration::parse(&text).is_err());
    }

    #[test]
    fn rate_has_a_count_and_a_period(count: u64, length in 1..1_000_u64, (name, unit) in select(&TIMES_MS[..])) {
        for word in ["/", " / ", " per "] {
            prop_assert_eq!(rate::parse(&format!("{count}{word}{length}{name}")), Ok((count, length * unit)));
            prop_assert_eq!(rate::parse(&format!("{count}{word}{name}")), Ok((count, unit)));
        }
    }

    #[test]
    fn address_is_read_as_the_system_writes_it(ip: IpAddr, port in 1..=u16::MAX) {
        let written = std::net::SocketAddr::new(ip, port).to_string();
        let host = written.rsplit_once(':').expect("a port").0;
        for text in [written.clone(), host.to_owned(), format!(" Redis://a:b@{written}/ ")] {
            let address = address::url(&text).expect("an address").address;
            prop_assert_eq!((address.ip(), address.with_port(port)), (Some(ip), written.clone()));
        }
    }

    #[test]
    fn file_reads_the_same_however_it_was_saved(lines in prop::collection::vec("[ -~][^\r\n\0\u{feff}]{0,9}", 1..5)) {
        let clean = lines.join("\n") + "\n";
        for file in ["\n", "\r\n", "\r"].iter().flat_map(|end| saved(&clean.replace('\n', end))) {
            prop_assert_eq!(text::read(&file), Ok(clean.clone()));
            for piece_bytes in [3, 4, 1_024] {
                prop_assert_eq!(&lines_of(&file, piece_bytes)?, &lines);
            }
        }
    }

    #[test]
    fn utf16_without_a_mark_is_never_another_text(password in "[ -~а-я]{0,20}") {
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = format!("{password}\n").encode_utf16().flat_map(bytes).collect();
            prop_assert!(text::read(&file).is_err_and(|problem| problem.contains("without a byte order mark")));
            let first = text::lines(file.as_slice())?.next().expect("an error");
            prop_assert!(first.is_err_and(|error| error.to_string().contains("without a byte order mark")));
        }
    }

    #[test]
    fn no_input_causes_a_panic(text in "([0-9]{1,21}|[ .,_+/:@\\[\\]-]|ms|[smhwMд]|[GiB]|::|.){0,9}", bytes: Vec<u8>) {
        let _ = (size::parse(&text), duration::milliseconds(&text), rate::per_second(&text), boolean::parse(&text));
        let _ = (address::url(&text).is_ok(), text::read(&bytes), lines_of(&bytes, 3));
        if let Ok(address) = address::parse(&text) {
            prop_assert_eq!(address::parse(&address.with_port(1)).map(|again| again.host), Ok(address.host));
        }
    }
}

#[test]
fn ambiguous_value_is_refused_with_its_cause() {
    let problems = [
        (size::parse("1,5GB").err(), "comma"),
        (size::parse("1.5").err(), "a size"),
        (size::parse("1 5GB").err(), "a size"),
        (size::parse("99999999999GB").err(), "too large"),
        (size::parse("184467440737095516155K").err(), "digits"),
        (duration::parse("30").err(), "unit"),
        (duration::parse("1h30").err(), "unit"),
        (duration::parse("1 5s").err(), "unit"),
        (duration::parse("1M").err(), "minutes or months"),
        (duration::parse("30д").err(), "a duration"),
        (duration::parse("-1s").err(), "a duration"),
        (duration::parse("18446744073709551615s1000ms").err(), "too long"),
        (duration::parse("584542046090y19769615s1000ms").err(), "too long"),
        (duration::parse("1,5h").err(), "a duration"),
        (duration::seconds("1500ms").err(), "whole seconds"),
        (rate::per_second("100/min").err(), "each second"),
        (rate::per_second("1/0s").err(), "each second"),
        (number::parse::<u64>("1,5").err(), "whole number"),
        (number::parse::<u64>("0,500").err(), "whole number"),
        (number::parse::<u16>("65536").err(), "too large"),
        (boolean::parse("maybe").err(), "true or false"),
        (address::parse("fd00::1:7946").err(), "brackets"),
        (address::parse("7946").err(), "without a host"),
        (address::parse("a:0").err(), "port"),
        (address::parse("/some/path").err(), "HOST"),
        (text::read(b"gr\xfc\xdfe").err(), "UTF-8"),
        (text::read(b"\xff\xfea").err(), "UTF-8"),
        (text::read(b"secret\n\0").err(), "zero byte"),
        (text::read(b"\xff\xfe\0\0a\0\0\0").err(), "zero byte"),
    ];
    for (number, (problem, cause)) in problems.into_iter().enumerate() {
        assert!(problem.is_some_and(|problem| problem.contains(cause)), "{number}: {problem:?}");
    }
}

#[test]
fn damaged_utf16_ends_a_stream_with_an_error() {
    for file in [b"\xff\xfea\0b".as_slice(), b"\xff\xfea\0\0\xd8b\0"] {
        assert!(lines_of(file, 4).is_err_and(|error| error.to_string().contains("save it as UTF-8")));
    }
}

#[test]
fn usual_values_have_their_meanings() {
    assert_eq!(["512mb", "512m", "10,000"].map(size::parse), [Ok(512_000_000), Ok(512 << 20), Ok(10_000)]);
    assert_eq!(duration::parse("1.5h"), Ok(Duration::from_secs(5_400)));
    assert_eq!(["1.5 hours", "1H 30Min", "5_400s"].map(duration::seconds), [Ok(5_400); 3]);
    assert_eq!(rate::per_second("6,000/min"), Ok(100));
    assert_eq!(["1", "yes", "TRUE", " On"].map(boolean::parse), [Ok(true); 4]);
    assert_eq!(["0", "no", "False", "off"].map(boolean::parse), [Ok(false); 4]);
    assert_eq!(address::parse("::1").map(|address| address.with_port(7)), Ok("[::1]:7".to_owned()));
    assert_eq!(["\n \n a b \nc", "  ", "\n"].map(text::first_line), [Some(" a b "), Some("  "), None]);
}
