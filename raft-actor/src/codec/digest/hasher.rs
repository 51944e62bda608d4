//! Hashes a serde value. The result is the same on every platform, and ignores the order of maps and sets. It
//! does not resist attackers. The hash of a request is stored, so it must never change. Another hash of a
//! state needs another `HASH_VERSION`.

use std::{
    any::type_name,
    collections::{btree_set, hash_map, hash_set, linked_list, vec_deque},
    slice,
};

use serde::{
    Serialize, Serializer,
    de::value::Error,
    ser::{self, Error as _},
};

use crate::codec::budget::spend;

/// What each value counts towards the size of the state, in addition to its text or bytes.
const VALUE_BYTES: usize = 4;

/// The order of a sequence counts only if it is known to be a list, because a false alarm would never end.
pub(super) fn hash_of<T: Serialize + ?Sized>(value: &T) -> Result<u64, Error> {
    Hasher { depth: 0, is_request: false, omits_empty: false, type_name: "" }.nested(value)
}

/// The order of a list counts, but not that of a set or a hash map.
pub(super) fn hash_of_request<T: Serialize + ?Sized>(value: &T, omits_empty: bool) -> Result<u64, Error> {
    Hasher { depth: 0, is_request: true, omits_empty, type_name: "" }.nested(value)
}

/// Returns whether a field is `None`, zero or empty. Its type does not count, because that can change.
fn is_empty(hash: u64) -> bool {
    [NONE, BOOL, FLOAT, SEQUENCE, MAP].iter().any(|seed| hash == mix(*seed, 0))
        || [hash_of_integer(INTEGER, 0), hash_of_bytes(TEXT, &[])].contains(&hash)
}

/// Returns whether the items of an iterator come from a set or a hash map. serde presents them like those
/// of a list, so only the name of the iterator tells. For other crates, its module does, as in `set::Iter`.
fn is_unordered(iterator: &str) -> bool {
    let source: &str = source_of(iterator);
    // The names in the standard library can change with the compiler, so the compiler supplies them.
    let of_std = [
        type_name::<hash_set::Iter<'_, ()>>(),
        type_name::<btree_set::Iter<'_, ()>>(),
        type_name::<hash_map::Iter<'_, (), ()>>(),
        type_name::<hash_map::Keys<'_, (), ()>>(),
        type_name::<hash_map::Values<'_, (), ()>>(),
    ];
    if of_std.iter().any(|name| name.split('<').next() == Some(source)) {
        return true;
    }
    let is_in = |module: &str| source.split("::").any(|it| it.trim_start_matches("hash_") == module);
    // The keys of a `BTreeMap` can order a list of its values.
    is_in("set") || is_in("map") && !is_in("btree")
}

/// Returns whether an iterator has the order of a hash table, which differs between equal values. The order
/// of an `IndexMap` can be data.
pub(crate) fn has_hash_order(iterator: &str) -> bool {
    is_unordered(iterator) && source_of(iterator).contains("hash")
}

fn source_of(iterator: &str) -> &str {
    iterator.split('<').find(|it| !it.starts_with("core::iter::")).unwrap_or_default()
}

/// Returns whether an iterator visits a list of the standard library. A temporary list can have the order of
/// a set. Its items are references, or what serde buffers for `flatten`.
fn is_list<I: Iterator>() -> bool {
    let lists = [
        type_name::<slice::Iter<'_, ()>>(),
        type_name::<vec_deque::Iter<'_, ()>>(),
        type_name::<linked_list::Iter<'_, ()>>(),
    ];
    let item = type_name::<I::Item>().strip_prefix('&').unwrap_or_default();
    lists.iter().filter_map(|list| list.strip_suffix("()>")).any(|list| type_name::<I>().starts_with(list))
        && !item.contains('&')
        && !item.starts_with("serde::")
}

/// Adds a word to a hash, with the finalizer of SplitMix64. The order of the arguments counts.
#[inline]
pub(crate) fn mix(hash: u64, word: u64) -> u64 {
    let mixed: u64 = hash.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ word;
    let mixed: u64 = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed: u64 = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[inline]
pub(crate) fn hash_of_bytes(seed: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let start: u64 = mix(seed, bytes.len() as u64);
    let hash: u64 = words.iter().fold(start, |hash, word| mix(hash, u64::from_le_bytes(*word)));
    mix(hash, rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)))
}

// The seeds keep values of different kinds apart.
const BOOL: u64 = 1;
const INTEGER: u64 = 2;
const NEGATIVE: u64 = 3;
const FLOAT: u64 = 4;
const TEXT: u64 = 5;
const BYTES: u64 = 6;
const NONE: u64 = 7;
const SOME: u64 = 8;
const UNIT: u64 = 9;
const VARIANT: u64 = 10;
const SEQUENCE: u64 = 11;
const TUPLE: u64 = 12;
const MAP: u64 = 13;

fn hash_of_integer(seed: u64, magnitude: u128) -> u64 {
    mix(mix(seed, (magnitude >> 64) as u64), magnitude as u64)
}

fn hash_of_variant(name: &str) -> u64 {
    hash_of_bytes(VARIANT, name.as_bytes())
}

/// A deeper state is an error, because a stack overflow would end the process on every node.
pub(super) const DEPTH_MAX: u32 = 1000;

#[derive(Clone, Copy)]
struct Hasher {
    depth: u32,
    is_request: bool,
    omits_empty: bool,
    /// The type of the value.
    type_name: &'static str,
}

impl Hasher {
    fn nested<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        if self.depth >= DEPTH_MAX {
            return Err(Error::custom(format!("the state is nested more than {DEPTH_MAX} levels deep")));
        }
        spend(VALUE_BYTES)?;
        value.serialize(Hasher { depth: self.depth + 1, type_name: type_name::<T>(), ..self })
    }

    fn parts(self, seed: u64) -> Parts {
        Parts { hasher: self, seed, sum: 0, key: 0, is_ordered: false }
    }
}

/// Defines methods that widen their argument for another method.
macro_rules! widen {
    ($wide:ident: $($method:ident($type:ty)),*) => {
        $(fn $method(self, value: $type) -> Result<u64, Error> {
            self.$wide(value.into())
        })*
    };
}

impl Serializer for Hasher {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeMap = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    widen!(serialize_i128: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64));
    widen!(serialize_u128: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64));
    widen!(serialize_f64: serialize_f32(f32));

    fn serialize_bool(self, value: bool) -> Result<u64, Error> {
        Ok(mix(BOOL, value.into()))
    }

    fn serialize_i128(self, value: i128) -> Result<u64, Error> {
        Ok(hash_of_integer(if value < 0 { NEGATIVE } else { INTEGER }, value.unsigned_abs()))
    }

    fn serialize_u128(self, value: u128) -> Result<u64, Error> {
        Ok(hash_of_integer(INTEGER, value))
    }

    /// The bits of a NaN depend on the CPU.
    fn serialize_f64(self, value: f64) -> Result<u64, Error> {
        Ok(mix(FLOAT, if value.is_nan() { u64::MAX } else { value.to_bits() }))
    }

    fn serialize_char(self, value: char) -> Result<u64, Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<u64, Error> {
        spend(value.len())?;
        Ok(hash_of_bytes(TEXT, value.as_bytes()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<u64, Error> {
        spend(value.len())?;
        Ok(hash_of_bytes(BYTES, value))
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(mix(NONE, 0))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(mix(SOME, self.nested(value)?))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(mix(UNIT, 0))
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<u64, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<u64, Error> {
        Ok(hash_of_variant(variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        self.nested(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(mix(hash_of_variant(variant), self.nested(value)?))
    }

    /// Other crates use this for lists such as `SmallVec` and `Vector`, but also for their sets.
    fn serialize_seq(self, _: Option<usize>) -> Result<Parts, Error> {
        let is_vector = |name: &str| name.ends_with("Vec") || name.ends_with("Vector");
        let is_ordered = self.is_request || self.type_name.split('<').next().is_some_and(is_vector);
        Ok(Parts { is_ordered, ..self.parts(SEQUENCE) })
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<u64, Error> {
        let is_ordered = match self.is_request {
            true => !is_unordered(type_name::<I::IntoIter>()),
            false => is_list::<I::IntoIter>(),
        };
        let mut parts = Parts { is_ordered, ..self.parts(SEQUENCE) };
        items.into_iter().try_for_each(|item| ser::SerializeSeq::serialize_element(&mut parts, &item))?;
        ser::SerializeSeq::end(parts)
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts, Error> {
        Ok(self.parts(TUPLE))
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Parts, Error> {
        Ok(self.parts(TUPLE))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts, Error> {
        Ok(self.parts(hash_of_variant(variant)))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts, Error> {
        Ok(self.parts(MAP))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Parts, Error> {
        Ok(self.parts(MAP))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts, Error> {
        Ok(self.parts(hash_of_variant(variant)))
    }

    /// Types such as addresses and timestamps then skip their formatting.
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Sums the hashes of the parts of a value, so that their order does not count. Each part is hashed with its
/// key: the key of a map, the name of a field, the position in a tuple or a list, or 0 in a set.
struct Parts {
    hasher: Hasher,
    seed: u64,
    sum: u64,
    key: u64,
    /// Whether the position in a sequence counts.
    is_ordered: bool,
}

impl Parts {
    fn add<T: Serialize + ?Sized>(&mut self, key: u64, value: &T) -> Result<(), Error> {
        self.key = key;
        self.sum = self.sum.wrapping_add(mix(key, self.hasher.nested(value)?));
        Ok(())
    }
}

/// Implements a trait of serde for [`Parts`], with these methods.
macro_rules! parts {
    ($($trait:ident),* => $methods:tt) => {
        $(parts!($trait $methods);)*
    };
    ($trait:ident { $($methods:item)* }) => {
        impl ser::$trait for Parts {
            type Ok = u64;
            type Error = Error;

            $($methods)*

            fn end(self) -> Result<u64, Error> {
                Ok(mix(self.seed, self.sum))
            }
        }
    };
}

parts!(SerializeSeq {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key + u64::from(self.is_ordered), value)
    }
});

parts!(SerializeTuple {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key + 1, value)
    }
});

parts!(SerializeTupleStruct, SerializeTupleVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key + 1, value)
    }
});

parts!(SerializeStruct, SerializeStructVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        let (name, value) = (hash_of(name)?, self.hasher.nested(value)?);
        if !(self.hasher.omits_empty && is_empty(value)) {
            self.sum = self.sum.wrapping_add(mix(name, value));
        }
        Ok(())
    }
});

parts!(SerializeMap {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = self.hasher.nested(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key, value)
    }
});
