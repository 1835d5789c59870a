//! Any text is refused, or is a key, a tile, a checkpoint or a proof with exactly that text. Only the true entry and tree verify.
#![no_main]

mod seeds;

use std::fmt::Display;
use std::str::FromStr;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use slipring_logstore::tlog::{
    ConsistencyProof, InclusionProof, SignedCheckpoint, Signer, Tile, VerifierKey, bundle, leaf_hash,
    node_hash,
};

static LOG: LazyLock<Signer> = LazyLock::new(|| Signer::of_log("example.org/log", &[1; 32]).expect("a name"));

fn examples() -> Vec<String> {
    let (first, second) = (leaf_hash(b"first"), leaf_hash(b"second"));
    let signed = LOG.sign(2, node_hash(&first, &second));
    let mut inclusion = InclusionProof::new(0, vec![second], signed.clone());
    inclusion.extra = Some(b"first".to_vec());
    let consistency = ConsistencyProof::new(1, vec![second], signed.clone());
    let all: [&dyn Display; 5] = [LOG.key(), &"entries/x001/234.p/17", &signed, &inclusion, &consistency];
    all.map(ToString::to_string).to_vec()
}

fn parsed<T: FromStr + Display>(text: &str) -> Option<T> {
    text.parse().ok().inspect(|value: &T| assert_eq!(value.to_string(), text))
}

fuzz_target!(init: seeds::plant(examples()), |bytes: &[u8]| {
    assert!(bundle::entries(bytes).flatten().map(|entry| entry.len() + 2).sum::<usize>() <= bytes.len());
    let text = String::from_utf8_lossy(bytes);
    let _ = (parsed::<VerifierKey>(&text), parsed::<Tile>(&text).map(|tile| tile.within(u64::MAX)));
    if let Some(signed) = parsed::<SignedCheckpoint>(&text) {
        assert!(signed.verify(LOG.key()).ok().is_none_or(|checkpoint| checkpoint.size == 2));
    }
    if let Some(proof) = parsed::<InclusionProof>(&text) {
        assert!(proof.verify(LOG.key(), b"forged").is_err());
    }
    if let Some(proof) = parsed::<ConsistencyProof>(&text) {
        assert!(proof.verify(LOG.key(), LOG.sign(proof.old_size, leaf_hash(b"forged")).claimed()).is_err());
    }
});
