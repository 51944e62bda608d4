//! Recognizes a repeated command. Logs contain the result, so it must never change.

use crc_fast::{CrcAlgorithm, checksum};

use super::{
    DEPTH_MAX, is_marked,
    tokens::{Token, Tokens},
};
use crate::codec::digest::mix;

/// Identifies an encoded command. In MessagePack, the order of a map does not count, because that of a
/// `HashMap` changes with each request. The order of a list does: swapped arguments are another command.
pub(crate) fn fingerprint(command: &[u8]) -> u64 {
    let mut tokens = Tokens(command);
    match is_marked(command).then(|| take_value(&mut tokens, 0)).flatten() {
        Some(value) => mix(value, crc(tokens.0)),
        None => crc(command),
    }
}

fn take_value(tokens: &mut Tokens<'_>, depth: usize) -> Option<u64> {
    let before = tokens.0;
    let token = tokens.next().ok().filter(|_| depth <= DEPTH_MAX)?;
    let head = crc(&before[..before.len() - tokens.0.len()]);
    let mut item = || take_value(tokens, depth + 1);
    match token {
        Token::Array(count) => (0..count).try_fold(head, |hash, _| Some(mix(hash, item()?))),
        Token::Map(count) => {
            (0..count).try_fold(head, |sum, _| Some(sum.wrapping_add(mix(item()?, item()?))))
        }
        _ => Some(head),
    }
}

fn crc(bytes: &[u8]) -> u64 {
    checksum(CrcAlgorithm::Crc64Nvme, bytes)
}

#[cfg(test)]
mod tests {
    use super::{super::MARK, *};

    #[test]
    fn only_the_order_of_maps_does_not_count() {
        let of = |value: &[u8]| fingerprint(&[value, &MARK].concat());
        assert_eq!(of(b"\x91\x82\x01\x02\x03\x04"), of(b"\x91\x82\x03\x04\x01\x02"));
        assert_ne!(of(b"\x82\x01\x02\x03\x04"), of(b"\x82\x01\x04\x03\x02"));
        assert_ne!(of(b"\x92\x01\x00"), of(b"\x92\x00\x01"));
        assert_eq!(
            of(b"\x91\x82\x01\x02\xa1a\xc0"),
            4615365758999772227,
            "release 0.1.4 has stored this value"
        );
    }
}
