//! SHA-1, which names scripts, the hashes of unsent elements, and the states of keys that move.

/// Returns the SHA-1 of `bytes` in lowercase hexadecimal digits.
pub(crate) fn sha1_hex(bytes: &[u8]) -> [u8; 40] {
    let mut digits = [0; 40];
    let digest = sha1_smol::Sha1::from(bytes).digest().bytes();
    hex::encode_to_slice(digest, &mut digits).expect("a byte has two digits");
    digits
}
