//! The meta store's file in a sealed directory: AES-256-XTS, the usual cipher for whole disks.
//!
//! Each block of 16 bytes is sealed at its place. So a torn write leaves the same mixture of old and new blocks as in a clear
//! file, and the store repairs it as usual. The checksums of the store detect changes.
//!
//! Source: IEEE 1619.

use std::ops::Range;

use aws_lc_rs::cipher::{AES_256, DecryptingKey, DecryptionContext, EncryptingKey, UnboundCipherKey};
use redb::{BackendError, StorageBackend};
use slipring_security::Secret;

const SECTOR_BYTES: u64 = 512;
const BLOCK_BYTES: usize = 16;

/// A file with sealed sectors.
#[derive(Debug)]
pub(crate) struct SealedFile<F> {
    file: F,
    sealing: EncryptingKey,
    opening: DecryptingKey,
    places: EncryptingKey,
}

impl<F: StorageBackend> SealedFile<F> {
    /// The sealed form of `file`. The two keys must differ.
    pub(crate) fn new(file: F, data: &Secret, places: &Secret) -> Self {
        let key = |key: &Secret| UnboundCipherKey::new(&AES_256, &key.0).expect("it has 32 bytes");
        let sealing = EncryptingKey::ecb(key(data)).expect("a key of this cipher");
        let opening = DecryptingKey::ecb(key(data)).expect("a key of this cipher");
        Self {
            file,
            sealing,
            opening,
            places: EncryptingKey::ecb(key(places)).expect("a key of this cipher"),
        }
    }

    /// Reads whole sectors.
    fn read_sectors(&self, sectors: &Range<u64>) -> Result<Vec<u8>, BackendError> {
        let mut bytes = vec![0; (sectors.end - sectors.start) as usize];
        self.file.read(sectors.start, &mut bytes)?;
        for (place, sector) in (sectors.start..).step_by(SECTOR_BYTES as usize).zip(split(&mut bytes)) {
            // The system fills new space with zeros, and no sealed sector has only zeros.
            if sector.iter().any(|byte| *byte != 0) {
                self.mask(place, sector);
                self.opening.decrypt(sector, DecryptionContext::None).expect("whole blocks");
                self.mask(place, sector);
            }
        }
        Ok(bytes)
    }

    fn write_sectors(&self, start: u64, mut bytes: Vec<u8>) -> Result<(), BackendError> {
        for (place, sector) in (start..).step_by(SECTOR_BYTES as usize).zip(split(&mut bytes)) {
            self.mask(place, sector);
            self.sealing.encrypt(sector).expect("whole blocks");
            self.mask(place, sector);
        }
        self.file.write(start, &bytes)
    }

    /// Combines each block of a sector with a mask for its place.
    fn mask(&self, place: u64, sector: &mut [u8]) {
        let mut first = u128::from(place / SECTOR_BYTES).to_le_bytes();
        self.places.encrypt(&mut first).expect("a whole block");
        let mut mask = u128::from_le_bytes(first);
        for block in sector.as_chunks_mut::<BLOCK_BYTES>().0 {
            block.iter_mut().zip(mask.to_le_bytes()).for_each(|(byte, mask)| *byte ^= mask);
            mask = mask << 1 ^ if mask >> 127 == 1 { 0x87 } else { 0 };
        }
    }
}

fn split(bytes: &mut [u8]) -> &mut [[u8; SECTOR_BYTES as usize]] {
    bytes.as_chunks_mut().0
}

/// The sectors that contain `length` bytes from an offset on.
fn around(offset: u64, length: usize) -> Range<u64> {
    offset / SECTOR_BYTES * SECTOR_BYTES..(offset + length as u64).next_multiple_of(SECTOR_BYTES)
}

impl<F: StorageBackend> StorageBackend for SealedFile<F> {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let sectors = around(offset, out.len());
        let bytes = self.read_sectors(&sectors)?;
        let found = bytes.iter().skip((offset - sectors.start) as usize);
        out.iter_mut().zip(found).for_each(|(out, byte)| *out = *byte);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let sectors = around(offset, data.len());
        if sectors.end - sectors.start == data.len() as u64 {
            return self.write_sectors(offset, data.to_vec());
        }
        let mut bytes = self.read_sectors(&sectors)?;
        let places = bytes.iter_mut().skip((offset - sectors.start) as usize);
        places.zip(data).for_each(|(place, byte)| *place = *byte);
        self.write_sectors(sectors.start, bytes)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;

    fn secret(hex: &str) -> Secret {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("a byte");
        Secret(std::array::from_fn(|index| byte(index * 2)))
    }

    #[test]
    fn sectors_are_those_of_the_standard() {
        // Vector 10 of IEEE 1619: the sector 0xff.
        let data = secret("2718281828459045235360287471352662497757247093699959574966967627");
        let places = secret("3141592653589793238462643383279502884197169399375105820974944592");
        let file = SealedFile::new(InMemoryBackend::new(), &data, &places);
        let plain: Vec<u8> = (0..512).map(|at| at as u8).collect();
        file.set_len(256 * SECTOR_BYTES).expect("set");
        file.write(255 * SECTOR_BYTES, &plain).expect("written");
        let mut sealed = [0; 32];
        file.file.read(255 * SECTOR_BYTES, &mut sealed).expect("read");
        let expected = secret("1c3b3a102f770386e4836c99e370cf9bea00803f5e482357a4ae12d414a3e63b");
        assert_eq!(sealed, expected.0);
    }

    #[test]
    fn bytes_are_read_and_written_at_any_offset() {
        let file = SealedFile::new(InMemoryBackend::new(), &Secret([1; 32]), &Secret([2; 32]));
        let mut expected = vec![0; 4096];
        file.set_len(4096).expect("set");
        for (offset, length) in [(0, 320), (9, 1), (500, 30), (511, 1), (512, 512), (1000, 2000), (3584, 512)]
        {
            let data = vec![length as u8; length];
            file.write(offset as u64, &data).expect("written");
            expected[offset..offset + length].copy_from_slice(&data);
            for (offset, length) in [(0, 4096), (offset, length), (700, 3)] {
                let mut found = vec![0; length];
                file.read(offset as u64, &mut found).expect("read");
                assert_eq!(found, expected[offset..offset + length]);
            }
        }
    }
}
