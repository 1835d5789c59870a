//! Trees, tiles and proofs against the recursive definitions of RFC 6962, and the text formats against changed bytes.
#![cfg(test)]

use std::collections::BTreeMap;
use std::ops::Range;

use fastrand::Rng;
use slipring_logstore::tlog::tree::{self, Subtree};
use slipring_logstore::tlog::{
    ConsistencyProof, Extension, Frontier, Hash, InclusionProof, SignedCheckpoint, Signer, Tile, VerifierKey,
    bundle, leaf_hash, sha256,
};

/// The entries with which Certificate Transparency tests RFC 6962, and the roots of the first 0 to 8 of them.
const ENTRIES: [&[u8]; 8] =
    [b"", b"\x00", b"\x10", b"\x20\x21", b"01", b"@ABC", b"PQRSTUVW", b"`abcdefghijklmno"];
const ROOTS: [&str; 9] = [
    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
    "6e340b9cffb37a989ca544e6bb780a2c78901d3fb33738768511a30617afa01d",
    "fac54203e7cc696cf0dfcb42c92a1d9dbaf70ad9e621f4bd8d98662f00e3c125",
    "aeb6bcfe274b70a14fb067a5e5578264db0fa9b51af5e0ba159158f329e06e77",
    "d37ee418976dd95753c1c73862b9398fa2a2cf9b4ff0fdfe8b30cd95209614b7",
    "4e3bbb1f7b478dcfe71fb631631519a3bca12c9aefca1612bfce4c13a86264d4",
    "76e67dadbcdf1e10e1b74ddc608abd2f98dfb16fbce75277b5232a127f2087ef",
    "ddb89be403809e325750d3d263cd78929c2942b7942a34b77e122c9594a74c8c",
    "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328",
];

fn halves(leaves: &[Hash]) -> (&[Hash], &[Hash]) {
    leaves.split_at(leaves.len().next_power_of_two() / 2)
}

fn model_root(leaves: &[Hash]) -> Hash {
    match leaves {
        [] => sha256(b""),
        [leaf] => *leaf,
        _ => sha256(&[&[1][..], &model_root(halves(leaves).0), &model_root(halves(leaves).1)].concat()),
    }
}

fn model_inclusion(index: usize, leaves: &[Hash]) -> Vec<Hash> {
    match halves(leaves) {
        ([], _) => Vec::new(),
        (left, right) if index < left.len() => {
            [model_inclusion(index, left), vec![model_root(right)]].concat()
        }
        (left, right) => [model_inclusion(index - left.len(), right), vec![model_root(left)]].concat(),
    }
}

fn model_consistency(old: usize, leaves: &[Hash], is_whole: bool) -> Vec<Hash> {
    match halves(leaves) {
        _ if old == leaves.len() => Vec::from_iter((!is_whole).then(|| model_root(leaves))),
        (left, right) if old <= left.len() => {
            [model_consistency(old, left, is_whole), vec![model_root(right)]].concat()
        }
        (left, right) => [model_consistency(old - left.len(), right, false), vec![model_root(left)]].concat(),
    }
}

/// A log that keeps only its tiles.
#[derive(Default)]
struct Tiled {
    leaves: Vec<Hash>,
    tree: Frontier,
    tiles: BTreeMap<(u8, u64), Vec<u8>>,
}

impl Tiled {
    fn of(size: u64) -> Self {
        let mut log = Self::default();
        (0..size).for_each(|index| log.push(&index.to_be_bytes()));
        log
    }

    fn push(&mut self, entry: &[u8]) {
        self.leaves.push(leaf_hash(entry));
        self.tree.push(leaf_hash(entry), |subtree, hash| {
            if subtree.height.is_multiple_of(8) {
                self.tiles.entry(subtree.tile()).or_default().extend(hash);
            }
        });
    }

    fn hashes(&self, ranges: Option<Vec<Range<u64>>>) -> Vec<Hash> {
        let hash_of = |subtree: Subtree| subtree.hash_in(&self.tiles[&subtree.tile()]).ok_or(());
        ranges.unwrap().into_iter().map(|range| tree::range_hash(range, hash_of).unwrap()).collect()
    }

    /// Compares both proofs with the model, verifies them, and refuses each change of them.
    fn check(&self, index: u64, size: u64) {
        let (leaves, old) = (&self.leaves[..size as usize], index + 1);
        let (leaf, root, old_root) =
            (leaves[index as usize], model_root(leaves), model_root(&leaves[..old as usize]));
        let proof = self.hashes(tree::inclusion_ranges(index, size));
        assert_eq!(proof, model_inclusion(index as usize, leaves), "{index} in {size}");
        let includes =
            |leaf, index, proof: &[Hash]| tree::root_from_inclusion(leaf, (index, size), proof) == Some(root);
        assert!(
            includes(leaf, index, &proof)
                && !includes([7; 32], index, &proof)
                && !includes(leaf, index ^ 1, &proof)
        );
        assert!(!forgeries(&proof).any(|forged| includes(leaf, index, &forged)));

        let proof = self.hashes(tree::consistency_ranges(old, size));
        assert_eq!(proof, model_consistency(old as usize, leaves, true), "{old} to {size}");
        let extends =
            |old_root, root, proof: &[Hash]| tree::is_consistent((old, old_root), (size, root), proof);
        assert!(
            extends(old_root, root, &proof)
                && !extends([7; 32], root, &proof)
                && !extends(old_root, [7; 32], &proof)
        );
        assert!(!forgeries(&proof).any(|forged| extends(old_root, root, &forged)));
    }
}

fn forgeries(proof: &[Hash]) -> impl Iterator<Item = Vec<Hash>> {
    let changed = (0..proof.len()).flat_map(|at| {
        [[&proof[..at], &[[7; 32]], &proof[at + 1..]].concat(), [&proof[..at], &proof[at + 1..]].concat()]
    });
    changed.chain([[proof, &[[7; 32]]].concat()])
}

#[test]
fn roots_are_the_published_test_values() {
    let mut log = Tiled::default();
    for (size, expected) in ROOTS.into_iter().enumerate() {
        assert_eq!(log.tree.root().map(|byte| format!("{byte:02x}")).concat(), expected);
        (0..size as u64).for_each(|index| log.check(index, size as u64));
        ENTRIES.get(size).into_iter().for_each(|entry| log.push(entry));
    }
}

#[test]
fn proofs_of_all_small_trees_match_the_model() {
    let log = Tiled::of(34);
    (1..=34).for_each(|size| (0..size).for_each(|index| log.check(index, size)));
}

#[test]
fn proofs_from_three_levels_of_tiles_match_the_model() {
    let (log, mut rng) = (Tiled::of(66_000), Rng::with_seed(1));
    assert_eq!(log.tree.root(), model_root(&log.leaves));
    log.check(65_700, 66_000);
    for size in [255, 256, 257, 512].into_iter().chain((0..30).map(|seed| Rng::with_seed(seed).u64(1..3_000)))
    {
        log.check(rng.u64(..size), size);
    }
}

#[test]
fn extension_proves_each_added_entry() {
    for seed in 0..40 {
        let mut rng = Rng::with_seed(seed);
        let (before, added) = (rng.u64(..300), rng.u64(1..20));
        let log = Tiled::of(before + added);
        let extension = Extension::new(Tiled::of(before).tree, log.leaves[before as usize..].iter().copied());
        assert_eq!(*extension.tree(), log.tree);
        for index in before..before + added {
            assert_eq!(
                extension.prove(index),
                Some(model_inclusion(index as usize, &log.leaves)),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn empty_and_shrunk_trees_are_judged() {
    let (empty, one) = ((0, sha256(b"")), (1, leaf_hash(b"a")));
    assert!(tree::is_consistent(empty, one, &[]) && tree::is_consistent(empty, empty, &[]));
    assert!(!tree::is_consistent(one, empty, &[]) && !tree::is_consistent((0, one.1), one, &[]));
    assert!(!tree::is_consistent(empty, (0, one.1), &[]) && !tree::is_consistent(empty, one, &[one.1]));
    assert_eq!(tree::root_from_inclusion(one.1, (u64::MAX, u64::MAX), &[]), None);
}

#[test]
fn each_tile_has_one_path() {
    let paths =
        [("0/x001/x234/067", 1_234_067, 256), ("63/000.p/1", 0, 1), ("entries/x001/000.p/255", 1_000, 255)];
    for (path, index, width) in paths {
        assert_eq!(path.parse().map(|tile: Tile| (tile.index, tile.width)), Ok((index, width)));
    }
    let huge = format!("0/{}000", "x999/".repeat(7));
    for path in
        ["0/1", "00/001", "64/000", "0/x000/001", "0/001/002", "0/000.p/0", "0/000.p/256", "0/+01", "", &huge]
    {
        assert!(path.parse::<Tile>().is_err(), "{path}");
    }
    let exists = |path: &str| path.parse::<Tile>().unwrap().within(70_000).is_some();
    assert!(
        ["0/272", "0/273.p/112", "1/000", "1/001.p/17", "2/000.p/1", "entries/273.p/112"]
            .into_iter()
            .all(exists)
    );
    assert!(!["0/273", "0/273.p/113", "1/001.p/18", "3/000.p/1", "63/000.p/1"].into_iter().any(exists));
}

#[test]
fn bundle_keeps_entries_and_notices_a_cut() {
    let (mut bytes, entries) = (Vec::new(), [&b""[..], &[7; 65_535], b"last"]);
    entries.iter().for_each(|entry| bundle::push(&mut bytes, entry).unwrap());
    assert!(bundle::push(&mut bytes, &[0; 65_536]).is_err());
    assert_eq!(bundle::entries(&bytes).collect::<Result<Vec<_>, _>>(), Ok(entries.to_vec()));
    assert!(bundle::entries(&bytes[..bytes.len() - 1]).last().unwrap().is_err());
}

#[test]
fn no_changed_byte_of_a_proof_verifies() {
    let (log, signer) = (Tiled::of(11), Signer::of_log("example.org/log", &[1; 32]).unwrap());
    let (key, signed) =
        (signer.key().to_string().parse::<VerifierKey>().unwrap(), signer.sign(11, log.tree.root()));
    let old = signer.sign(6, Tiled::of(6).tree.root());
    let includes = |text: &str| {
        text.parse::<InclusionProof>().is_ok_and(|proof| proof.verify(&key, &5_u64.to_be_bytes()).is_ok())
    };
    let extends = |text: &str| {
        text.parse::<ConsistencyProof>().is_ok_and(|proof| proof.verify(&key, old.claimed()).is_ok())
    };
    let inclusion =
        InclusionProof::new(5, log.hashes(tree::inclusion_ranges(5, 11)), signed.clone()).to_string();
    let consistency =
        ConsistencyProof::new(6, log.hashes(tree::consistency_ranges(6, 11)), signed).to_string();
    for (text, verifies) in [(inclusion, &includes as &dyn Fn(&str) -> bool), (consistency, &extends)] {
        assert!(verifies(&text));
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            assert!(!verifies(&String::from_utf8_lossy(&bytes[..at])), "cut at {at}");
            bytes[at] ^= 1;
            assert!(!verifies(&String::from_utf8_lossy(&bytes)), "flipped at {at}");
        }
    }
}

#[test]
fn witness_and_log_cannot_sign_for_each_other() {
    let (log, witness) =
        (Signer::of_log("log", &[1; 32]).unwrap(), Signer::of_witness("witness", &[2; 32]).unwrap());
    let signed = log.sign(3, [3; 32]);
    let cosigned = signed.with_signatures(&witness.cosign(&signed, 1_800_000_000)).unwrap();
    assert_eq!(cosigned.to_string().parse::<SignedCheckpoint>().as_ref(), Ok(&cosigned));
    assert_eq!(
        (cosigned.verify(log.key()), cosigned.verify_witness(witness.key())),
        (Ok(signed.claimed()), Ok(1_800_000_000))
    );
    assert!(signed.verify_witness(witness.key()).is_err());
    assert!(cosigned.verify(witness.key()).is_err() && cosigned.verify_witness(log.key()).is_err());
    let misplaced = log.sign(4, [4; 32]).with_signatures(&witness.cosign(&signed, 1)).unwrap();
    assert!(misplaced.verify_witness(witness.key()).is_err());
}
