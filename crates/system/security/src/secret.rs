//! Secrets of 32 bytes: other keys are derived from them, and they seal small data.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::rand;
use slipring_model::TokenId;

/// 32 secret bytes. Never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Secret {
    /// New random bytes; `None` if the system has none.
    #[must_use]
    pub fn random() -> Option<Self> {
        let mut bytes = [0; 32];
        rand::fill(&mut bytes).ok()?;
        Some(Self(bytes))
    }

    /// The key for one purpose. Keys for different purposes are unrelated.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> Self {
        let mut key = [0; 32];
        let extracted = Salt::new(HKDF_SHA256, b"slipring").extract(&self.0);
        let filled = extracted.expand(&[purpose.as_bytes()], HKDF_SHA256).and_then(|okm| okm.fill(&mut key));
        filled.expect("32 bytes are one block of this function");
        Self(key)
    }

    /// The hash of this secret. It reveals nothing about the secret.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        hash(&self.0)
    }

    /// Whether this secret has a hash. Takes the same time for all hashes.
    #[must_use]
    pub fn has_hash(&self, hash: &[u8; 32]) -> bool {
        verify_slices_are_equal(&self.hash(), hash).is_ok()
    }

    /// The id of the token with this secret.
    #[must_use]
    pub fn token_id(&self) -> TokenId {
        TokenId(*self.hash().first_chunk().expect("a hash is longer"))
    }

    /// Encrypts and authenticates data. The nonce should be random, but a repeated one reveals only equal data.
    #[must_use]
    pub fn seal(&self, nonce: [u8; NONCE_LEN], plain: &[u8]) -> Vec<u8> {
        let mut body = plain.to_vec();
        let sealed = self.cipher().seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::empty(),
            &mut body,
        );
        sealed.expect("the data is far below the cipher's limit");
        [&nonce[..], &body].concat()
    }

    /// Decrypts data; `None` if another secret has sealed it, or if it was changed.
    #[must_use]
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, body) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut body = body.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        Some(self.cipher().open_in_place(nonce, Aad::empty(), &mut body).ok()?.to_vec())
    }

    fn cipher(&self) -> LessSafeKey {
        let key = self.derive("sealed data, version 1");
        LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM_SIV, &key.0).expect("a key of this cipher has 32 bytes"),
        )
    }
}

/// The SHA-256 of some bytes.
#[must_use]
pub fn hash(bytes: &[u8]) -> [u8; 32] {
    digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_data_opens_with_its_secret_alone() {
        let (secret, other) = (Secret([1; 32]), Secret([2; 32]));
        let sealed = secret.seal([3; 12], b"key");
        assert_eq!(secret.open(&sealed).as_deref(), Some(&b"key"[..]));
        assert_eq!(other.open(&sealed), None);
        for index in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[index] ^= 1;
            assert_eq!(secret.open(&changed), None);
            assert_eq!(secret.open(&sealed[..index]), None);
        }
        assert_ne!(secret.derive("one"), secret.derive("other"));
        assert_eq!(format!("{secret:?}"), "Secret(..)");
    }
}
