//! The encryption of files: AES-256-GCM, with a key of its own for each file.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{digest, hmac};

const SALT_BYTES: usize = 32;

/// The secret of encrypted backups.
#[derive(Clone)]
pub struct Key(hmac::Key);

impl Key {
    /// The key with these bytes, which must be random.
    #[must_use]
    pub fn new(secret: &[u8; 32]) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// A public name. It tells a wrong key from a damaged file.
    pub(crate) fn id(&self) -> String {
        hex::encode(hmac::sign(&self.0, b"slipring backup key id").as_ref().split_at(8).0)
    }

    /// A random salt, and then the encrypted bytes with their tag. The tag also covers `beside`.
    pub(crate) fn seal(&self, mut bytes: Vec<u8>, beside: &[u8]) -> Vec<u8> {
        let salt: [u8; SALT_BYTES] = random();
        let sealed = self.of_file(&salt).seal_in_place_append_tag(nonce(), Aad::from(beside), &mut bytes);
        sealed.expect("a file is far below the limit of the cipher");
        [&salt[..], &bytes].concat()
    }

    pub(crate) fn open(&self, sealed: &[u8], beside: &[u8]) -> Option<Vec<u8>> {
        let (salt, mut bytes) =
            sealed.split_at_checked(SALT_BYTES).map(|(salt, rest)| (salt, rest.to_vec()))?;
        let length = self.of_file(salt).open_in_place(nonce(), Aad::from(beside), &mut bytes).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }

    fn of_file(&self, salt: &[u8]) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, hmac::sign(&self.0, salt).as_ref()).expect("32 bytes"))
    }
}

/// Each key encrypts once, so the nonce need not vary.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // The generator of `aws_lc_rs` would first gather entropy from CPU jitter, which delays a command by a tenth of a second.
    getrandom::fill(&mut bytes).expect("the system has random numbers");
    bytes
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes).as_ref())
}
