//! Helpers for all file formats. Numbers are little-endian, and checksums are CRC-32C.

use crc_fast::{CrcAlgorithm, Digest};

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the slice has four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("the slice has eight bytes"))
}

pub(crate) fn u128_at(bytes: &[u8], at: usize) -> u128 {
    u128::from_le_bytes(bytes[at..at + 16].try_into().expect("the slice has 16 bytes"))
}

/// Returns whether all bytes are zero.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    // Comparing large pieces is fast, even in debug builds.
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// Returns the checksum of `bytes`.
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Returns the checksum of several parts, as if they were one.
pub(crate) fn crc32c_of<const PARTS: usize>(parts: [&[u8]; PARTS]) -> u32 {
    let mut checksum = Digest::new(CrcAlgorithm::Crc32Iscsi);
    parts.into_iter().for_each(|part| checksum.update(part));
    checksum.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::{crc32c, crc32c_of};

    /// The definition: bit by bit, with the reflected Castagnoli polynomial (RFC 3720, B.4).
    fn by_definition(bytes: &[u8]) -> u32 {
        let step = |crc: u32, byte: &u8| {
            (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1)))
        };
        !bytes.iter().fold(!0, step)
    }

    #[test]
    fn the_checksum_matches_the_examples_in_rfc_3720() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa);
        assert_eq!(crc32c(&[0xff; 32]), 0x62a8_ab43);
    }

    #[test]
    fn the_checksum_matches_its_definition_for_any_length_and_alignment() {
        let mut bytes = vec![0; 5000];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        for (number, length) in (0..600).chain([1023, 1024, 1025, 2047, 4096, 4900]).enumerate() {
            let part = &bytes[number % 67..][..length];
            let (one, other) = part.split_at(length * (number % 5) / 5);
            let expected = by_definition(part);
            assert_eq!(crc32c(part), expected, "{length} bytes");
            assert_eq!(crc32c_of([one, other]), expected, "{} and {} bytes", one.len(), other.len());
        }
    }
}
