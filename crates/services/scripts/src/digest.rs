//! SHA-1, which gives a script its name.

/// Returns the SHA-1 of `bytes` in lowercase hexadecimal digits.
pub fn sha1_hex(bytes: &[u8]) -> [u8; 40] {
    hex(&sha1_smol::Sha1::from(bytes))
}

pub(crate) fn hex(hasher: &sha1_smol::Sha1) -> [u8; 40] {
    let mut digits = [0; 40];
    hex::encode_to_slice(hasher.digest().bytes(), &mut digits).expect("a byte has two digits");
    digits
}
