//! JSON lines: random keys, the edits of people, and mistakes.

use std::io::BufReader;

use bytes::Bytes;
use fastrand::Rng;
use slipring_formats::rdb::{Consumer, Field, Group, Pending, Piece, Record, Stream, Value};
use slipring_interchange::Item;
use slipring_interchange::json::{self, Damage};

const LATER: u64 = 4_000_000_000_000;

fn read(text: impl AsRef<[u8]>) -> Result<Vec<Record>, Damage> {
    let mut records = Vec::new();
    json::read::<Damage>(&mut BufReader::with_capacity(5, text.as_ref()), &mut |item| {
        let Item::Record(record) = item else { panic!("{item:?}") };
        records.push(record);
        Ok(())
    })?;
    Ok(records)
}

fn text(random: &mut Rng) -> Bytes {
    let letters: &[u8] = if random.u8(..10) == 0 { b"a\0\xff" } else { b"a1\"\\{}[],\r\n " };
    (0..random.usize(..6)).map(|_| *random.choice(letters).unwrap()).collect()
}

fn value(random: &mut Rng) -> Value {
    let mut names: Vec<Bytes> = (0..random.usize(1..6)).map(|_| text(random)).collect();
    names.sort();
    names.dedup();
    let score = |random: &mut Rng| {
        Some(f64::from_bits(random.u64(..))).filter(|score| !score.is_nan() && random.bool())
    };
    match random.u8(..6) {
        0 => Value::String(text(random)),
        1 => Value::List(names),
        2 => Value::Set(names),
        3 => Value::SortedSet(
            names.into_iter().map(|name| (name, score(random).unwrap_or(f64::NEG_INFINITY))).collect(),
        ),
        4 => {
            let field =
                |name| Field { name, value: text(random), expires_at: random.bool().then_some(LATER) };
            Value::Hash(names.into_iter().map(field).collect())
        }
        _ => {
            let entries =
                names.into_iter().zip(1..).map(|(name, ms)| ((ms, u64::MAX), vec![name, text(random)]));
            let stream = Stream::of_entries(entries.collect());
            let pending = vec![Pending { id: (1, 1), delivered_ms: 7, deliveries: 2 }];
            let consumers = vec![Consumer { name: text(random), seen_ms: 8, active_ms: Some(8), pending }];
            let groups = vec![Group { name: text(random), last_id: (1, 1), entries_read: None, consumers }];
            Value::Stream(Stream {
                last_id: (9, 9),
                max_deleted_id: (1, 1),
                entries_added: 20,
                groups,
                ..stream
            })
        }
    }
}

fn random_file(seed: u64) -> (Vec<Record>, String) {
    let random = &mut Rng::with_seed(seed);
    let key = |_| {
        Record::Piece(Piece::whole(
            random.u32(..2),
            text(random),
            value(random),
            random.bool().then_some(LATER),
        ))
    };
    let records: Vec<Record> = (0..5).map(key).chain([Record::Library("#!lua name=a\n".into())]).collect();
    let mut file = Vec::new();
    records.iter().for_each(|record| json::write(&mut file, record.clone()).unwrap());
    (records, String::from_utf8(file).unwrap())
}

#[test]
fn random_keys_survive_each_way_to_save_them() {
    for seed in 0..300 {
        let (records, file) = random_file(seed);
        for saved in [
            file.trim_end().to_owned(),
            format!("\u{feff}{}", file.replace('\n', "\r\n")),
            file.replace('\n', "\r"),
            file.replace('\n', " \t\n\n\u{feff}"),
            format!(
                "[\n{}\n]",
                file.trim_end().replace('\n', ",\n").replace("\"value\":", "\n  \"value\" : ")
            ),
        ] {
            assert_eq!(read(&saved).unwrap(), records, "seed {seed}: {saved}");
        }
    }
}

#[test]
fn cut_within_a_line_is_noticed() {
    let (_, file) = random_file(1);
    for length in (1..file.len()).filter(|at| !file[*at - 1..=*at].contains('\n')) {
        let line = file[..length].matches('\n').count() as u64 + 1;
        assert_eq!(read(&file[..length]).unwrap_err().line, line, "{}", &file[..length]);
    }
}

#[test]
fn typed_values_keep_their_spelling() {
    let typed = r#"{"key": 7, "value": 1.10, "type": null, "expires_at_ms": 4.0e12}
        {"key": "s", "type": "Set", "value": [12345678901234567890123, "a", "a"], "more": true, "expires_at_ms": 4e12}
        {"key": "s", "type": "set", "value": []}"#;
    let set = |members| Piece::whole(0, "s".into(), Value::Set(members), Some(LATER));
    let expected = [
        Piece::whole(0, "7".into(), Value::String("1.10".into()), Some(LATER)),
        Piece { is_last: false, ..set(vec!["12345678901234567890123".into(), "a".into()]) },
        Piece { is_first: false, ..set(Vec::new()) },
    ];
    assert_eq!(read(typed).unwrap(), expected.map(Record::Piece));
}

#[test]
fn mistake_is_named_with_its_line() {
    let open = r#"{"key":"k","type":"list","value":[1],"more":true}"#;
    for (line, cause) in [
        (r#"{"key":"k","value":"v","ttl":5}"#, "unknown field `ttl`"),
        (r#"{"key":"k","value":"v","expires_at_ms":1800000000}"#, "in milliseconds"),
        (r#"{"key":"k","value":{"a":1}}"#, "needs its \"type\""),
        (r#"{"key":"k","value":null}"#, "no values"),
        (r#"{"key":"k","value":{"base64":"!"}}"#, "base64"),
        (r#"{"value":"v"}"#, "no \"key\""),
        (r#"{"key":"k","type":"hash","value":{"a":1,"a":2}}"#, "comes twice, in the key \"k\""),
        (r#"{"key":"k","type":"zset","value":{"a":"nan"}}"#, "a score"),
        (r#"{"key":"k","type":"list","value":[]}"#, "needs an element"),
        (r#"{"key":"k","type":"stream","value":[["2-0",[1,1]],["1-0",[1,1]]]}"#, "must rise"),
        (r#"{"type":"function","value":"return 1"}"#, "#!lua"),
        (open, "cut short"),
        (&format!(r#"{open}{{"key":"other","type":"list","value":[1]}}"#), "the same key"),
        (&format!(r#"{{"key":"k","type":"list","value":[{}1]}}"#, "1,".repeat(2_000_001)), "too large"),
        ("key,value", "found 'k'"),
    ] {
        let message = read(format!("{{\"key\":1,\"value\":1}}\r\n\r\n{line}")).unwrap_err().to_string();
        assert!(message.starts_with("line 3: ") && message.contains(cause), "{message}");
    }
}
