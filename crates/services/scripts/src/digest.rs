//! SHA-1, which gives a script its name.

/// Returns the SHA-1 of `bytes` in lowercase hexadecimal digits.
pub fn sha1_hex(bytes: &[u8]) -> [u8; 40] {
    hex(&sha1_smol::Sha1::from(bytes))
}

pub(crate) fn hex(hasher: &sha1_smol::Sha1) -> [u8; 40] {
    let mut digits = [0; 40];
    let nibbles = hasher.digest().bytes().into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    for (digit, nibble) in digits.iter_mut().zip(nibbles) {
        *digit = if nibble < 10 { b'0' + nibble } else { b'a' + nibble - 10 };
    }
    digits
}
