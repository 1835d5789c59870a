//! The keys of a sealed data directory.
//!
//! Each directory has a random data key. A small file holds it, sealed with the disk key of the operator. So a new disk key
//! changes this file alone.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use slipring_security::Secret;

/// The length of the small file: a nonce, the data key and a tag.
pub(crate) const FILE_BYTES: usize = NONCE_LEN + 32 + 16;

/// The keys of one directory.
pub(crate) struct Seal {
    data_key: Secret,
    /// For the names of records in the store.
    pub(crate) names: Cipher,
    /// For the records in the store.
    pub(crate) records: Cipher,
    /// For the batches in the log.
    pub(crate) batches: Cipher,
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seal(..)")
    }
}

impl Seal {
    /// New keys; `None` if the system has no random bytes.
    pub(crate) fn new() -> Option<Self> {
        Some(Self::of(Secret::random()?))
    }

    /// The keys from the content of the small file; `None` if another disk key has sealed it, or if it is damaged.
    pub(crate) fn open(file: &[u8], disk_key: &Secret) -> Option<Self> {
        Some(Self::of(Secret(disk_key.open(file)?.try_into().ok()?)))
    }

    /// Whether the disk key would open the content of the small file with one bit changed. The file has no checksum, so
    /// wider damage looks like another key.
    pub(crate) fn is_damaged(file: &[u8], disk_key: &Secret) -> bool {
        let opens_with = |bit: usize| {
            let mut changed = file.to_vec();
            changed.iter_mut().skip(bit / 8).take(1).for_each(|byte| *byte ^= 1 << (bit % 8));
            disk_key.open(&changed).is_some()
        };
        file.len() != FILE_BYTES || (0..FILE_BYTES * 8).any(opens_with)
    }

    fn of(data_key: Secret) -> Self {
        let cipher = |purpose| Cipher::new(&data_key.derive(purpose));
        let (names, records, batches) = (cipher("names"), cipher("records"), cipher("batches"));
        Self { data_key, names, records, batches }
    }

    /// The content of the small file for a disk key.
    pub(crate) fn to_file(&self, disk_key: &Secret) -> Vec<u8> {
        disk_key.seal(random_nonce(), &self.data_key.0)
    }

    /// The key for another purpose.
    pub(crate) fn derive(&self, purpose: &str) -> Secret {
        self.data_key.derive(purpose)
    }
}

/// A cipher that also detects changes. A repeated nonce reveals only that two texts are equal.
pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    fn new(key: &Secret) -> Self {
        let key = UnboundKey::new(&AES_256_GCM_SIV, &key.0).expect("a key of this cipher has 32 bytes");
        Self(LessSafeKey::new(key))
    }

    /// Appends the sealed form of `plain`. It opens only with the same nonce and context.
    pub(crate) fn seal(&self, nonce: [u8; NONCE_LEN], context: &[u8], plain: &[u8], sealed: &mut Vec<u8>) {
        let start = sealed.len();
        sealed.extend_from_slice(plain);
        let place = sealed.get_mut(start..).unwrap_or_default();
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.0.seal_in_place_separate_tag(nonce, Aad::from(context), place);
        sealed.extend_from_slice(tag.expect("the data is far below the cipher's limit").as_ref());
    }

    /// Opens sealed data; `None` if it was changed.
    pub(crate) fn open(&self, nonce: [u8; NONCE_LEN], context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut bytes = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(nonce);
        let length = self.0.open_in_place(nonce, Aad::from(context), &mut bytes).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }

    /// Appends a random nonce, and the sealed form of `plain`.
    pub(crate) fn seal_randomly(&self, plain: &[u8], sealed: &mut Vec<u8>) {
        let nonce = random_nonce();
        sealed.extend_from_slice(&nonce);
        self.seal(nonce, &[], plain, sealed);
    }

    /// Opens data of [`Self::seal_randomly`].
    pub(crate) fn open_random(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = sealed.split_first_chunk()?;
        self.open(*nonce, &[], sealed)
    }
}

fn random_nonce() -> [u8; NONCE_LEN] {
    let mut nonce = [0; NONCE_LEN];
    aws_lc_rs::rand::fill(&mut nonce).expect("the generator has made the keys, so it works");
    nonce
}
