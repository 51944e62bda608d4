//! Hashes each field of a state on its own, so that two builds can compare the fields that both have.
//!
//! A *path* is the list of field and variant names that lead to a value. All values with one path add to one
//! sum, each with the keys of the maps around it. A new, removed or renamed field has a path that only one
//! build knows, so it never counts. Neither does an empty value, or the order of a list.

use std::{
    any::type_name,
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use serde::{
    Deserialize, Serialize, Serializer,
    de::value::Error,
    ser::{self, Error as _},
};

use super::hasher::{DEPTH_MAX, hash_of, hash_of_bytes, mix};
use crate::codec::budget::spend;

/// Bounds the message. A recursive type can have any number of paths, and is then not compared.
const PATHS_MAX: usize = 1024;

thread_local! {
    /// `StateMachine::digest` has no parameter for this.
    static IS_WANTED: Cell<bool> = const { Cell::new(false) };
}

/// Runs the function that begins a digest. The second pass over the state is of use only to other builds.
pub(crate) fn wanting_fields<T>(is_wanted: bool, digest: impl FnOnce() -> T) -> T {
    IS_WANTED.set(is_wanted);
    let digest: T = digest();
    IS_WANTED.set(false);
    digest
}

pub(crate) fn wants_fields() -> bool {
    IS_WANTED.get()
}

/// The sum of each path. Nodes exchange these, so another rule needs another tag of the extension.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FieldSums(BTreeMap<u64, u64>);

impl FieldSums {
    pub(super) fn of<T: Serialize + ?Sized>(state: &T) -> Option<FieldSums> {
        let sums: RefCell<FieldSums> = RefCell::default();
        Place { sums: Some(&sums), path: 0, owner: 0, depth: 0, is_name: false }.visit(state).ok()?;
        Some(sums.into_inner())
    }

    /// Adds one of several states, such as a shard.
    pub(super) fn add_part(&mut self, position: u64, part: FieldSums) {
        for (path, sum) in part.0 {
            self.add(path, if sum == 0 { 0 } else { mix(position, sum) });
        }
    }

    fn add(&mut self, path: u64, value: u64) {
        let sum: &mut u64 = self.0.entry(path).or_default();
        *sum = sum.wrapping_add(value);
    }

    pub(crate) fn differ_from(&self, other: &FieldSums) -> bool {
        self.0.iter().any(|(path, sum)| other.0.get(path).is_some_and(|it| it != sum))
    }
}

/// Where a value is. As a serializer, it returns the sum of all that it adds.
#[derive(Clone, Copy)]
struct Place<'a> {
    /// `None` in the key of a map, whose sum becomes a part of the `owner`.
    sums: Option<&'a RefCell<FieldSums>>,
    path: u64,
    /// The hash of the keys and the positions in tuples that lead here.
    owner: u64,
    depth: u32,
    /// serde passes a tag and the name of a flattened field as a `str`, whereas a state owns its text.
    is_name: bool,
}

fn is_name<T: ?Sized>() -> bool {
    type_name::<T>().trim_start_matches('&') == "str"
}

impl<'a> Place<'a> {
    fn visit<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        // This tells the watchdog that the work advances.
        spend(0)?;
        if self.depth >= DEPTH_MAX {
            return Err(Error::custom("the state is too deep"));
        }
        value.serialize(Place { depth: self.depth + 1, is_name: is_name::<T>(), ..self })
    }

    /// 0 stands for an empty value.
    fn add(self, hash: u64) -> Result<u64, Error> {
        let value: u64 = if hash == 0 { 0 } else { mix(self.owner, hash) };
        let Some(mut sums) = self.sums.map(RefCell::borrow_mut) else { return Ok(value) };
        sums.add(self.path, value);
        if sums.0.len() > PATHS_MAX { Err(Error::custom("the state has too many paths")) } else { Ok(value) }
    }

    fn field(self, name: &str) -> Place<'a> {
        Place { path: hash_of_bytes(self.path, name.as_bytes()), ..self }
    }

    /// Counts a variant, and returns the place of its content.
    fn variant(self, name: &str) -> Result<Place<'a>, Error> {
        self.field(name).add(1).map(|_| self.field(name))
    }

    fn parts(self) -> Parts<'a> {
        Parts { place: self, next: self, sum: 0 }
    }
}

/// Defines the methods for values whose bytes are all zero if they are empty.
macro_rules! numbers {
    ($wide:ty: $($method:ident($type:ty)),*) => {
        $(fn $method(self, value: $type) -> Result<u64, Error> {
            let bytes = <$wide>::from(value).to_le_bytes();
            self.add(if bytes.iter().all(|byte| *byte == 0) { 0 } else { hash_of_bytes(0, &bytes) })
        })*
    };
}

impl<'a> Serializer for Place<'a> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    numbers!(i128: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64));
    numbers!(u128: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64));
    numbers!(i128: serialize_i128(i128), serialize_bool(bool));
    numbers!(u128: serialize_u128(u128), serialize_char(char));

    fn serialize_f32(self, value: f32) -> Result<u64, Error> {
        self.serialize_f64(value.into())
    }

    /// The bits of a NaN depend on the CPU.
    fn serialize_f64(self, value: f64) -> Result<u64, Error> {
        self.add(if value.is_nan() { u64::MAX } else { value.to_bits() })
    }

    fn serialize_str(self, value: &str) -> Result<u64, Error> {
        if self.is_name { self.variant(value).map(|_| 0) } else { self.serialize_bytes(value.as_bytes()) }
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<u64, Error> {
        self.add(if value.is_empty() { 0 } else { hash_of_bytes(0, value) })
    }

    fn serialize_none(self) -> Result<u64, Error> {
        self.add(0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(self.add(1)?.wrapping_add(self.visit(value)?))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        self.add(0)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<u64, Error> {
        self.add(0)
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<u64, Error> {
        self.variant(variant).map(|_| 0)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        self.visit(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        self.variant(variant)?.visit(value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        self.add(0).map(|_| self.parts())
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'a>, Error> {
        Ok(self.parts())
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Parts<'a>, Error> {
        Ok(self.parts())
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        self.variant(variant).map(Place::parts)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        self.serialize_seq(None)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Parts<'a>, Error> {
        Ok(self.parts())
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        self.variant(variant).map(Place::parts)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

struct Parts<'a> {
    place: Place<'a>,
    /// The place of the next value in a map, or of the last one in a tuple.
    next: Place<'a>,
    sum: u64,
}

impl<'a> Parts<'a> {
    fn add<T: Serialize + ?Sized>(&mut self, place: Place<'a>, value: &T) -> Result<(), Error> {
        self.sum = self.sum.wrapping_add(place.visit(value)?);
        Ok(())
    }

    fn add_to_tuple<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.next.owner = mix(self.next.owner, 0);
        self.add(self.next, value)
    }
}

/// Implements traits of serde for [`Parts`], with these methods.
macro_rules! parts {
    ($($trait:ident),* => $methods:tt) => {
        $(parts!($trait $methods);)*
    };
    ($trait:ident { $($methods:item)* }) => {
        impl ser::$trait for Parts<'_> {
            type Ok = u64;
            type Error = Error;

            $($methods)*

            fn end(self) -> Result<u64, Error> {
                Ok(self.sum)
            }
        }
    };
}

parts!(SerializeSeq => {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        // An item counts even if it is empty.
        self.place.add(1).and_then(|_| self.add(self.place, value))
    }
});

parts!(SerializeTuple => {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add_to_tuple(value)
    }
});

parts!(SerializeTupleStruct, SerializeTupleVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add_to_tuple(value)
    }
});

parts!(SerializeStruct, SerializeStructVariant => {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.add(self.place.field(name), value)
    }
});

parts!(SerializeMap => {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        if is_name::<T>() {
            self.next = Place { path: mix(self.place.path, hash_of(key)?), ..self.place };
            return Ok(());
        }
        let key: u64 = Place { sums: None, owner: 0, ..self.place }.visit(key)?;
        self.next = Place { owner: mix(self.place.owner, key), ..self.place };
        self.next.add(1).map(drop)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.next, value)
    }
});

#[cfg(test)]
mod tests;
