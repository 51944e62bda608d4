//! Encodes keys so that their bytes sort like the keys, and no key is a prefix of another one of its type.

use raft_actor::ClusterTime;

pub(super) use self::sealed::Encode;

/// The key of a [`Table`](super::Table): an integer of a fixed size, `String`, `Vec<u8>`, `[u8; N]`,
/// [`ClusterTime`], `()`, or a pair of keys. Rows have the order of [`Ord`].
pub trait Key: Encode {}

impl<K: Encode + ?Sized> Key for K {}

mod sealed {
    #[diagnostic::on_unimplemented(message = "`{Self}` is not a `store::Key`")]
    pub trait Encode {
        fn append_to(&self, bytes: &mut Vec<u8>);

        fn take_from(bytes: &mut &[u8]) -> Option<Self>
        where
            Self: Sized;
    }
}

/// Returns the key of a row in the database, where all tables share one tree.
pub(super) fn row_key<K: Key + ?Sized>(table: &str, key: &K) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    table.append_to(&mut bytes);
    key.append_to(&mut bytes);
    bytes
}

/// Returns the first bytes after all those that begin with this [`row_key`].
pub(super) fn after(mut prefix: Vec<u8>) -> Vec<u8> {
    // The zeros after the name of the table end the loop.
    while prefix.pop_if(|byte| *byte == u8::MAX).is_some() {}
    if let Some(last) = prefix.last_mut() {
        *last += 1;
    }
    prefix
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Encode for $type {
            fn append_to(&self, bytes: &mut Vec<u8>) {
                // The inverted sign bit puts negative numbers first.
                bytes.extend((self ^ Self::MIN).to_be_bytes());
            }

            fn take_from(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(bytes.split_off(..size_of::<Self>())?.try_into().ok()?) ^ Self::MIN)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

impl Encode for [u8] {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        for byte in self {
            bytes.push(*byte);
            if *byte == 0 {
                bytes.push(1);
            }
        }
        bytes.extend([0, 0]);
    }
}

impl Encode for Vec<u8> {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self[..].append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        let mut key = Vec::new();
        loop {
            key.extend_from_slice(bytes.split_off(..bytes.iter().position(|byte| *byte == 0)?)?);
            match bytes.split_off(..2)? {
                [0, 0] => return Some(key),
                [0, 1] => key.push(0),
                _ => return None,
            }
        }
    }
}

impl<const N: usize> Encode for [u8; N] {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self[..].append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        Vec::take_from(bytes)?.try_into().ok()
    }
}

impl Encode for str {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.as_bytes().append_to(bytes);
    }
}

impl Encode for String {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.as_bytes().append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        String::from_utf8(Vec::take_from(bytes)?).ok()
    }
}

impl Encode for ClusterTime {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.0.append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        u64::take_from(bytes).map(ClusterTime)
    }
}

impl Encode for () {
    fn append_to(&self, _: &mut Vec<u8>) {}

    fn take_from(_: &mut &[u8]) -> Option<Self> {
        Some(())
    }
}

impl<A: Key, B: Key> Encode for (A, B) {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.0.append_to(bytes);
        self.1.append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        Some((A::take_from(bytes)?, B::take_from(bytes)?))
    }
}
