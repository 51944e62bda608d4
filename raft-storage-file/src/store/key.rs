//! Encodes keys so that their bytes sort like the keys, and no key is a prefix of another one of its type.

use std::borrow::Cow;

use raft_actor::ClusterTime;
use uuid::Uuid;

pub(super) use self::sealed::{Encode, Shape};

/// The key of a [`Table`](super::Table): an integer of a fixed size, `bool`, `String`, `Vec<u8>`, `[u8; N]`,
/// [`Uuid`], [`ClusterTime`], `()`, an `Option` of a key, a tuple of two to six keys, or a [`CustomKey`].
/// Rows have the order of [`Ord`].
pub trait Key: Encode {}

impl<K: Encode + ?Sized> Key for K {}

/// A type of your own that is stored as another [`Key`], and has the order of that key. For a newtype, use
/// [`newtype_key`](crate::store::newtype_key).
pub trait CustomKey: Sized {
    /// The stored key. It must never change, but a table can switch between it and this type.
    type Stored: Key;

    /// Converts this key. Different keys must have different results.
    fn to_stored(&self) -> Self::Stored;

    /// Reverses [`CustomKey::to_stored`]. `None` means that this build can't decode the row.
    fn from_stored(stored: Self::Stored) -> Option<Self>;
}

/// Makes a newtype a [`Key`]. The inner type must be a key that implements [`Clone`].
///
/// ```
/// # use raft_storage_file as raft_service;
/// use raft_service::store::{self, Table, newtype_key};
///
/// struct UserId(u64);
/// newtype_key!(UserId(u64));
///
/// store::tables! { const NAMES: Table<UserId, String> = Table::new("names"); }
/// ```
#[doc(hidden)]
#[macro_export]
macro_rules! __store_newtype_key {
    ($name:ident($inner:ty)) => {
        impl $crate::store::CustomKey for $name {
            type Stored = $inner;

            fn to_stored(&self) -> $inner {
                ::core::clone::Clone::clone(&self.0)
            }

            fn from_stored(stored: $inner) -> ::core::option::Option<$name> {
                ::core::option::Option::Some($name(stored))
            }
        }
    };
}

/// The beginning of a key of the type `K`, for [`View::starting_with`](super::View::starting_with).
pub trait Prefix<K>: Key {}

macro_rules! prefixes {
    ($($rest:ident),+) => {
        impl<A: Key, $($rest),+> Prefix<(A, $($rest),+)> for A {}
        impl<$($rest),+> Prefix<(String, $($rest),+)> for str {}
    };
}

prefixes!(B);
prefixes!(B, C);
prefixes!(B, C, D);
prefixes!(B, C, D, E);
prefixes!(B, C, D, E, F);
impl<A: Key, B: Key, C> Prefix<(A, B, C)> for (A, B) {}

mod sealed {
    /// The structure of a stored key.
    #[derive(PartialEq)]
    pub enum Shape {
        Integer {
            bytes: usize,
            is_signed: bool,
        },
        Bool,
        Text,
        /// `length` is that of an array.
        Bytes {
            length: Option<usize>,
        },
        /// It is stored like `[u8; 16]`, but exported as text.
        Uuid,
        Option(Box<Shape>),
        Tuple(Vec<Shape>),
    }

    #[diagnostic::on_unimplemented(
        message = "`{Self}` is not a `store::Key`",
        note = "for a type of your own, use `store::newtype_key!` or implement `store::CustomKey`"
    )]
    pub trait Encode {
        /// The first part of a tuple, and the others. Any other key is its own first part.
        type First: ?Sized;
        type Rest;

        fn append_to(&self, bytes: &mut Vec<u8>);

        fn take_from(bytes: &mut &[u8]) -> Option<Self>
        where
            Self: Sized;

        fn shape() -> Shape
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

/// Takes the name of the table from a [`row_key`].
pub(super) fn take_table_name<'a>(key: &mut &'a [u8]) -> Option<Cow<'a, str>> {
    let (name, rest) = key.split_at(key.iter().position(|byte| *byte == 0)?);
    let Some(rest) = rest.strip_prefix(&[0, 0]) else { return String::take_from(key).map(Cow::Owned) };
    *key = rest;
    str::from_utf8(name).ok().map(Cow::Borrowed)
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
            type First = Self;
            type Rest = ();

            fn append_to(&self, bytes: &mut Vec<u8>) {
                // The inverted sign bit puts negative numbers first.
                bytes.extend((self ^ Self::MIN).to_be_bytes());
            }

            fn take_from(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(bytes.split_off(..size_of::<Self>())?.try_into().ok()?) ^ Self::MIN)
            }

            fn shape() -> Shape {
                Shape::Integer { bytes: size_of::<Self>(), is_signed: Self::MIN != 0 }
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

impl Encode for [u8] {
    type First = Self;
    type Rest = ();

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
    type First = Self;
    type Rest = ();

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

    fn shape() -> Shape {
        Shape::Bytes { length: None }
    }
}

impl<const N: usize> Encode for [u8; N] {
    type First = Self;
    type Rest = ();

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self[..].append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        Vec::take_from(bytes)?.try_into().ok()
    }

    fn shape() -> Shape {
        Shape::Bytes { length: Some(N) }
    }
}

impl Encode for Uuid {
    type First = Self;
    type Rest = ();

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.as_bytes().append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        Encode::take_from(bytes).map(Uuid::from_bytes)
    }

    fn shape() -> Shape {
        Shape::Uuid
    }
}

impl Encode for bool {
    type First = Self;
    type Rest = ();

    fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.push((*self).into());
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        bytes.split_off_first().filter(|byte| **byte <= 1).map(|byte| *byte == 1)
    }

    fn shape() -> Shape {
        Shape::Bool
    }
}

impl<K: Key> Encode for Option<K> {
    type First = Self;
    type Rest = ();

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.is_some().append_to(bytes);
        self.iter().for_each(|key| key.append_to(bytes));
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        if bool::take_from(bytes)? { K::take_from(bytes).map(Some) } else { Some(None) }
    }

    fn shape() -> Shape {
        Shape::Option(Box::new(K::shape()))
    }
}

impl Encode for str {
    type First = Self;
    type Rest = ();

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.as_bytes().append_to(bytes);
    }
}

impl Encode for String {
    type First = Self;
    type Rest = ();

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.as_bytes().append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        String::from_utf8(Vec::take_from(bytes)?).ok()
    }

    fn shape() -> Shape {
        Shape::Text
    }
}

impl Encode for ClusterTime {
    type First = Self;
    type Rest = ();

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.0.append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        u64::take_from(bytes).map(ClusterTime)
    }

    fn shape() -> Shape {
        u64::shape()
    }
}

impl Encode for () {
    /// It is no key, so a scan allows no further prefix or range.
    type First = std::convert::Infallible;
    type Rest = ();

    fn append_to(&self, _: &mut Vec<u8>) {}

    fn take_from(_: &mut &[u8]) -> Option<Self> {
        Some(())
    }

    fn shape() -> Shape {
        Shape::Tuple(Vec::new())
    }
}

macro_rules! tuples {
    ($(($($part:ident $number:tt),+) => $rest:ty;)+) => {$(
        impl<$($part: Key),+> Encode for ($($part),+) {
            type First = A;
            type Rest = $rest;

            fn append_to(&self, bytes: &mut Vec<u8>) {
                $(self.$number.append_to(bytes);)+
            }

            fn take_from(bytes: &mut &[u8]) -> Option<Self> {
                Some(($($part::take_from(bytes)?),+))
            }

            fn shape() -> Shape {
                Shape::Tuple(vec![$($part::shape()),+])
            }
        }
    )+};
}

tuples! {
    (A 0, B 1) => B;
    (A 0, B 1, C 2) => (B, C);
    (A 0, B 1, C 2, D 3) => (B, C, D);
    (A 0, B 1, C 2, D 3, E 4) => (B, C, D, E);
    (A 0, B 1, C 2, D 3, E 4, F 5) => (B, C, D, E, F);
}

#[diagnostic::do_not_recommend]
impl<K: CustomKey> Encode for K {
    type First = Self;
    type Rest = ();

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.to_stored().append_to(bytes);
    }

    fn take_from(bytes: &mut &[u8]) -> Option<Self> {
        K::from_stored(K::Stored::take_from(bytes)?)
    }

    fn shape() -> Shape {
        K::Stored::shape()
    }
}
