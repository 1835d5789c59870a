//! Encoding and restoring, against the bytes themselves.

use bytes::Bytes;

use crate::erasure::{Code, Content, Encoder, Hash, PIECE_BYTES, Table};

fn encode(code: Code, extent: &[u8], random: &mut fastrand::Rng) -> (Vec<Vec<u8>>, Table) {
    let (mut encoder, mut files) = (Encoder::new(code, random.usize(1..4)), vec![Vec::new(); code.shards()]);
    let mut append =
        |batch: Vec<Bytes>| files.iter_mut().zip(batch).for_each(|(file, bytes)| file.extend(bytes));
    for mut part in extent.chunks(random.usize(1000..300_000)) {
        while let Some(batch) = encoder.push(&mut part) {
            append(batch);
        }
    }
    let (rest, table) = encoder.finish();
    append(rest);
    (files, table)
}

#[test]
fn any_data_shards_restore_the_extent() {
    for seed in 0..240 {
        let mut random = fastrand::Rng::with_seed(seed);
        let code = Code::for_nodes(seed as usize % 6 + 1);
        let code = if seed < 120 { code } else { code.compact() };
        let near_edge = (random.usize(1..10) * PIECE_BYTES + random.usize(..3)) - 1;
        let mut extent = vec![0; if random.bool() { near_edge } else { random.usize(1..600_000) }];
        random.fill(&mut extent);
        let (files, table) = encode(code, &extent, &mut random);
        let (shape, mut read) = (table.shape, Vec::new());
        assert_eq!(Some(table.content()), Content::of(&extent), "seed {seed}");
        for (shard, file) in files.iter().enumerate() {
            assert_eq!(file[shape.table_place(shard).start as usize..], table.bytes, "seed {seed}");
            assert_eq!(file.len() as u64, shape.table_place(shard).end, "seed {seed}");
        }
        for stripe in 0..shape.stripes() {
            let piece = |(shard, file): (usize, &Vec<u8>)| {
                let place = shape.place(shard, stripe..stripe + 1);
                let piece = Bytes::copy_from_slice(&file[place.start as usize..place.end as usize]);
                assert!(table.has(shard, stripe, &piece), "seed {seed}");
                Some(piece)
            };
            let mut pieces: Vec<_> = files.iter().enumerate().map(piece).collect();
            (0..code.parity()).for_each(|_| pieces[random.usize(..code.shards())] = None);
            shape.restore(stripe, &mut pieces);
            read.extend(pieces.into_iter().take(code.data()).flat_map(|piece| piece.expect("restored")));
        }
        assert!(read == extent, "seed {seed}");
    }
}

#[test]
fn small_extent_takes_the_space_of_its_code() {
    let mut random = fastrand::Rng::with_seed(2);
    for bytes in [1, 2, 5, 4097, 60_000, 65_537, 4 * PIECE_BYTES - 1] {
        let extent: Vec<u8> = (0..bytes).map(|_| random.u8(..)).collect();
        let (files, table) = encode(Code::for_nodes(6).compact(), &extent, &mut random);
        assert!(files.concat().len() <= bytes * 3 / 2 + 2100, "{bytes} bytes");
        let piece = |shard: usize| Bytes::copy_from_slice(&files[shard][..table.shape.piece_bytes(shard, 0)]);
        assert!((0..6).all(|shard| table.has(shard, 0, &piece(shard))), "{bytes} bytes");
        let mut pieces: Vec<_> = (0..6).map(|shard| (shard >= 2).then(|| piece(shard))).collect();
        table.shape.restore(0, &mut pieces);
        let slices: Vec<_> = pieces.into_iter().flatten().take(4).collect();
        assert!(table.join(&slices).expect("the chunks").into_iter().eq(extent.chunks(PIECE_BYTES)));
        assert_eq!(table.join(&slices[1..]), None);
    }
}

#[test]
fn format_of_sliced_shards_stays() {
    let extent: Vec<u8> = (0..70_001_u32).map(|index| (index % 251) as u8).collect();
    let (files, _) = encode(Code::for_nodes(6).compact(), &extent, &mut fastrand::Rng::with_seed(0));
    let parity = files[4..].iter().map(|file| &file[..17_536]);
    let pieces: Vec<&[u8]> = extent.chunks(17_501).chain(parity).collect();
    let hashed = extent.chunks(PIECE_BYTES).chain(pieces.iter().copied());
    let table: Vec<u8> = hashed.flat_map(|bytes| Hash::of(bytes).0).collect();
    for (file, piece) in files.iter().zip(pieces) {
        assert!(*file == [piece, table.as_slice()].concat());
    }
}

#[test]
fn flipped_bit_fails_its_check() {
    let mut random = fastrand::Rng::with_seed(1);
    let extent: Vec<u8> = (0..300_000).map(|_| random.u8(..)).collect();
    let (files, table) = encode(Code::for_nodes(6), &extent, &mut random);
    for (shard, file) in files.iter().enumerate() {
        let mut piece = file[..PIECE_BYTES].to_vec();
        piece[random.usize(..PIECE_BYTES)] ^= 1 << random.u8(..8);
        assert!(!table.has(shard, 0, &piece));
    }
    let hashes = (table.content().hash, table.parity());
    assert_eq!(Table::check(table.shape, table.bytes.clone(), hashes).as_ref(), Some(&table));
    for index in 0..table.bytes.len() {
        let mut changed = table.bytes.to_vec();
        changed[index] ^= 4;
        assert_eq!(Table::check(table.shape, changed.into(), hashes), None);
    }
    let (content, second) = (table.content(), &extent[PIECE_BYTES..2 * PIECE_BYTES]);
    assert!(content.proves(&table.of_chunks(), 1, second) && !content.proves(&table.of_chunks(), 0, second));
    assert!(!content.proves(&Hash::of(b"forged").0, 0, b"forged"));
}

/// Stored shards must open with every later version of the library.
#[test]
fn format_of_shards_and_roots_stays() {
    let extent: Vec<u8> = (0..300_001_u32).map(|index| (index % 251) as u8).collect();
    let hash_of = |nodes| {
        let (files, _) = encode(Code::for_nodes(nodes), &extent, &mut fastrand::Rng::with_seed(0));
        Hash::of(&files.concat()).to_string()[..12].to_owned()
    };
    assert_eq!(
        [1, 2, 3, 4, 5, 6].map(hash_of).join(" "),
        "89bca23b49d1 7908b446125a 682c95789af3 9ec7e2bbf23f 8d724ed6dc3b 7d7783fd6199"
    );
    assert_eq!(
        Hash::root(&Content::of(&extent)).to_string(),
        "8805eb3171464b06ee50ca9054e14b1fe6fcd43da895a07a88382d06825e263b"
    );
}
