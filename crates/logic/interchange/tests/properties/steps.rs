//! The steps that write a large key, and the digest of its pieces.

use bytes::Bytes;
use fastrand::Rng;
use slipring_formats::rdb::{Piece, Value};
use slipring_interchange::{Command, Digest, Steps};

/// The elements in pieces of random sizes.
fn pieces(random: &mut Rng, mut elements: &[Bytes], value: fn(Vec<Bytes>) -> Value) -> Vec<Piece> {
    let mut pieces = Vec::new();
    while !elements.is_empty() {
        let part = elements.split_off(..random.usize(1..=elements.len())).unwrap();
        let whole = Piece::whole(0, "key".into(), value(part.to_vec()), Some(5));
        pieces.push(Piece { is_first: pieces.is_empty(), is_last: elements.is_empty(), ..whole });
    }
    pieces
}

fn numbers(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| number.to_string().into()).collect()
}

/// A server with one list.
fn run(list: &mut Vec<Bytes>, command: &Command) {
    match command[0].as_ref() {
        b"DEL" => list.clear(),
        b"LTRIM" => list.truncate(str::from_utf8(&command[3]).unwrap().parse::<usize>().unwrap() + 1),
        b"RPUSH" => list.extend_from_slice(&command[2..]),
        name => assert_eq!(name, b"PEXPIREAT"),
    }
}

#[test]
fn repeated_steps_add_no_element_twice() {
    for seed in 0..50 {
        let random = &mut Rng::with_seed(seed);
        let (elements, mut list, mut steps) =
            (numbers(random.usize(1001..5000)), numbers(3), Steps::default());
        let all: Vec<_> =
            pieces(random, &elements, Value::List).iter().flat_map(|piece| steps.of(piece)).collect();
        for step in &all {
            // In a failed attempt, each command may have run or not.
            step.commands.iter().filter(|_| random.bool()).for_each(|command| run(&mut list, command));
            step.commands.iter().for_each(|command| run(&mut list, command));
        }
        assert!(list == elements, "seed {seed}");
        assert_eq!(all.iter().position(|step| step.commands[0][0] == "PEXPIREAT"), Some(all.len() - 1));
    }
}

#[test]
fn digest_sees_the_order_of_a_list_but_no_pieces() {
    for seed in 0..50 {
        let random = &mut Rng::with_seed(seed);
        let (elements, mut shuffled) = (numbers(30), numbers(30));
        random.shuffle(&mut shuffled);
        let mut digest = |elements: &[Bytes], value| {
            let mut digest = Digest::default();
            pieces(random, elements, value).iter().for_each(|piece| digest.add(piece, 0));
            digest
        };
        let (set, list) = (digest(&elements, Value::Set), digest(&elements, Value::List));
        assert!(
            set.matches(&digest(&shuffled, Value::Set), 0)
                && list.matches(&digest(&elements, Value::List), 0)
        );
        for other in
            [set, digest(&shuffled, Value::List), digest(&elements[1..], Value::List), Digest::default()]
        {
            assert!(!list.matches(&other, 0), "seed {seed}");
        }
    }
}
