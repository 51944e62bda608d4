//! Wraps a deserializer, and counts the depth and the memory of what it produces.
//!
//! The memory is an estimate from the sizes of the types. Texts need no more than their input, and are free.

use std::fmt;

use raft_actor::internal::offline::Token;
use serde::{
    Deserializer,
    de::{DeserializeSeed, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor},
};

use super::{Level, METER, enter, exceeded, leave, spend};

/// The capacity that a `Vec` has after its first element.
const LIST_SLOTS_MIN: usize = 4;

/// The entries in a node of a `BTreeMap`.
const MAP_SLOTS_MIN: usize = 11;

/// An element without a size needs no input in postcard, but it takes time. This limits a request of a
/// few bytes to a million of them by default.
const EMPTY_ELEMENT_BYTES: usize = 128;

/// The input can omit a named field, but the node encodes it with its name and this much more.
const FIELD_BYTES: usize = r#""":null,"#.len();

/// A map of no known type. serde builds tagged enums and flattened fields from such a copy, out of sight.
const UNTYPED_MAP_BYTES: usize = 640;

pub(super) struct Metered<T>(pub(super) T);

/// What a visitor makes of the items that it receives.
#[derive(Clone, Copy)]
enum Shape {
    /// A list or a map, which allocates them.
    Collection,
    /// The same, if the input determines the type.
    Untyped,
    /// A struct with these names, or a tuple with none.
    Fields(&'static [&'static str]),
    Integer,
}

struct Visit<V>(V, Shape);

macro_rules! deserialize_shaped {
    ($shape:ident: $($method:ident($($name:ident: $argument:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $argument,)* visitor: V) -> Result<V::Value, D::Error> {
            self.0.$method($($name,)* Visit(visitor, Shape::$shape))
        }
    )*};
}

macro_rules! deserialize_unchanged {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.0.$method(visitor)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Metered<D> {
    type Error = D::Error;

    // These contain no other value, or keep none.
    deserialize_unchanged! {
        deserialize_bool deserialize_char deserialize_f32 deserialize_f64 deserialize_unit
        deserialize_u128 deserialize_i128
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_identifier deserialize_ignored_any
    }

    deserialize_shaped! { Integer:
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
    }

    deserialize_shaped! { Collection:
        deserialize_option() deserialize_seq() deserialize_map()
        deserialize_unit_struct(name: &'static str) deserialize_newtype_struct(name: &'static str)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_any(Visit(visitor, Shape::Untyped))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, D::Error> {
        charge_if_boxed(size_of::<V::Value>())?;
        self.0.deserialize_tuple(length, Visit(visitor, Shape::Fields(&[])))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        charge_if_boxed(size_of::<V::Value>())?;
        self.0.deserialize_tuple_struct(name, length, Visit(visitor, Shape::Fields(&[])))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        charge_if_boxed(size_of::<V::Value>())?;
        self.0.deserialize_struct(name, fields, Visit(visitor, Shape::Fields(fields)))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        charge_if_boxed(size_of::<V::Value>())?;
        self.0.deserialize_enum(name, variants, Visit(visitor, Shape::Fields(&[])))
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

fn charge<E: Error>(bytes: usize) -> Result<(), E> {
    if spend(bytes) { Ok(()) } else { Err(exceeded()) }
}

/// A value that is larger than its item is behind a pointer, so nothing has paid for it yet.
fn charge_if_boxed<E: Error>(bytes: usize) -> Result<(), E> {
    if bytes > METER.with(|meter| meter.item_bytes.get()) { charge(bytes) } else { Ok(()) }
}

fn begin_item(bytes: usize) {
    METER.with(|meter| meter.item_bytes.set(bytes));
}

/// Counts a level of depth while it exists.
struct Entered(Level);

impl Entered {
    fn new<E: Error>(level: Level, bytes: usize) -> Result<Entered, E> {
        if enter(level, bytes) { Ok(Entered(level)) } else { Err(exceeded()) }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        leave(self.0);
    }
}

macro_rules! visit_unchanged {
    ($($method:ident($($value:ident: $type:ty)?))*) => {$(
        fn $method<E: Error>(self $(, $value: $type)?) -> Result<V::Value, E> {
            self.0.$method($($value)?)
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Visit<V> {
    type Value = V::Value;

    visit_unchanged! {
        visit_bool(v: bool) visit_char(v: char) visit_f32(v: f32) visit_none() visit_unit()
        visit_u8(v: u8) visit_u16(v: u16) visit_u32(v: u32) visit_u64(v: u64) visit_u128(v: u128)
        visit_i8(v: i8) visit_i16(v: i16) visit_i32(v: i32) visit_i64(v: i64) visit_i128(v: i128)
        visit_str(v: &str) visit_borrowed_str(v: &'de str) visit_string(v: String)
        visit_bytes(v: &[u8]) visit_borrowed_bytes(v: &'de [u8]) visit_byte_buf(v: Vec<u8>)
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<V::Value, E> {
        let accepts =
            matches!(self.1, Shape::Integer) && METER.with(|meter| meter.accepts_whole_floats.get());
        match Token::F64(number.to_bits()).whole_float().filter(|_| accepts) {
            Some(integer @ ..0) => self.0.visit_i64(integer),
            Some(integer) => self.0.visit_u64(integer as u64),
            None => self.0.visit_f64(number),
        }
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        let _entered = Entered::new(Level::Wrapper, 0)?;
        self.0.visit_some(Metered(deserializer))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        let _entered = Entered::new(Level::Wrapper, 0)?;
        self.0.visit_newtype_struct(Metered(deserializer))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        let slots = Slots::new(self.1, access.size_hint(), LIST_SLOTS_MIN);
        self.0.visit_seq(Items { access, slots })
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        let (bytes, slots_min) = match self.1 {
            Shape::Collection | Shape::Integer => (0, MAP_SLOTS_MIN),
            Shape::Untyped => (UNTYPED_MAP_BYTES, 1),
            Shape::Fields(names) => (names.iter().map(|name| name.len() + FIELD_BYTES).sum(), 0),
        };
        charge(bytes)?;
        let slots = Slots::new(self.1, access.size_hint(), slots_min);
        self.0.visit_map(Items { access, slots })
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.0.visit_enum(Metered(access))
    }
}

/// Tells how many slots of a collection each item pays for.
struct Slots {
    /// The first item pays for the initial capacity. Zero for fields, which are part of their value.
    initial: usize,
    begun: usize,
}

impl Slots {
    fn new(shape: Shape, announced: Option<usize>, min: usize) -> Slots {
        let initial = match shape {
            Shape::Collection | Shape::Untyped | Shape::Integer => announced.unwrap_or(0).max(min),
            Shape::Fields(_) => 0,
        };
        Slots { initial, begun: 0 }
    }

    fn next(&mut self) -> usize {
        self.begun += 1;
        self.current()
    }

    fn current(&self) -> usize {
        if self.begun <= 1 {
            self.initial
        } else {
            usize::from(self.initial > 0 && self.begun > self.initial)
        }
    }
}

/// An item, and the number of slots that it pays for.
struct Item<S>(S, usize);

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Item<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        let size =
            const { if size_of::<S::Value>() == 0 { EMPTY_ELEMENT_BYTES } else { size_of::<S::Value>() } };
        let _entered = Entered::new(Level::Item, size.saturating_mul(self.1))?;
        begin_item(size_of::<S::Value>());
        self.0.deserialize(Metered(deserializer))
    }
}

struct Items<A> {
    access: A,
    slots: Slots,
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Items<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.access.next_element_seed(Item(seed, self.slots.next()))
    }

    fn size_hint(&self) -> Option<usize> {
        self.access.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Items<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.access.next_key_seed(Item(seed, self.slots.next()))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.access.next_value_seed(Item(seed, self.slots.current()))
    }

    fn size_hint(&self) -> Option<usize> {
        self.access.size_hint()
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for Metered<A> {
    type Error = A::Error;
    type Variant = Metered<A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        let (tag, variant) = self.0.variant_seed(seed)?;
        Ok((tag, Metered(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Metered<A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(Item(seed, 0))
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, A::Error> {
        self.0.tuple_variant(length, Visit(visitor, Shape::Fields(&[])))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.0.struct_variant(fields, Visit(visitor, Shape::Fields(fields)))
    }
}
