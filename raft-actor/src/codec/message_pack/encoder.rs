//! Writes serde values as MessagePack. Structs and enums have the same shape as in JSON.

use std::{
    any::type_name,
    collections::{BTreeMap, HashSet},
    ops::Range,
};

use rmp::{Marker, encode as write};
use serde::{
    Serialize, Serializer,
    ser::{self, Error as _},
};

use super::{
    Error, WINDOW_BYTES,
    items::hash,
    scratch,
    tokens::{I128, SOME_NULL, Token, Tokens, U128},
    too_deep,
};
use crate::codec::{budget::spend, digest::has_hash_order};

/// Receives an encoding in parts. No token spans two parts.
pub(super) type Sink<'s> = &'s mut dyn FnMut(&[u8]) -> Result<(), Error>;

#[derive(Default)]
pub(super) struct Encoder<'s> {
    pub(super) bytes: Vec<u8>,
    /// The number of `Some`s around nulls.
    pub(super) somes: u64,
    /// The fields with an empty value, and where their names are in `bytes`. `None` if nobody needs them.
    pub(super) empty_fields: Option<BTreeMap<String, Vec<Range<usize>>>>,
    /// The hashes of the textual keys that are no names of fields. `None` if nobody needs them.
    pub(super) data_keys: Option<HashSet<u64>>,
    /// Gives each sequence and map the longest header, which no tuple or struct has.
    marks_collections: bool,
    /// Sorts the items of hash maps and hash sets. This excludes a sink and `empty_fields`.
    sorts: bool,
    sink: Option<Sink<'s>>,
    /// The number of bytes that the sink has received.
    drained: u64,
    /// How many of `bytes` the budget of the thread has counted.
    spent: usize,
    /// The number of open keys and collections of unknown length. Their bytes can still change.
    unfinished: usize,
    depth: usize,
    depth_max: usize,
}

impl<'s> Encoder<'s> {
    pub(super) fn new(depth_max: usize) -> Self {
        Encoder { bytes: Vec::with_capacity(256), depth_max, ..Encoder::default() }
    }

    /// Writes into a buffer that the caller should return to [`scratch`].
    pub(super) fn on_scratch(depth_max: usize) -> Self {
        Encoder { bytes: scratch::take(), depth_max, ..Encoder::default() }
    }

    pub(super) fn with_sink(self, sink: Sink<'s>) -> Self {
        Encoder { sink: Some(sink), ..self }
    }

    /// Moves the bytes to the sink, if there is one and they are final.
    pub(super) fn drain(&mut self) -> Result<(), Error> {
        spend(self.bytes.len().saturating_sub(self.spent))?;
        self.spent = self.bytes.len();
        if let (Some(sink), 0) = (&mut self.sink, self.unfinished) {
            sink(&self.bytes)?;
            self.drained += self.bytes.len() as u64;
            self.bytes.clear();
            self.spent = 0;
        }
        Ok(())
    }

    pub(super) fn noting_empty_fields(self) -> Self {
        Encoder { empty_fields: Some(BTreeMap::new()), ..self }
    }

    pub(super) fn marking_collections(self) -> Self {
        Encoder { marks_collections: true, ..self }
    }

    pub(super) fn sorting(self) -> Self {
        Encoder { sorts: true, ..self }
    }

    /// Sorts the collection that was written last, which begins at `start`.
    fn sort(&mut self, start: usize, iterator: &str) -> Result<(), Error> {
        if !self.sorts || !has_hash_order(iterator) {
            return Ok(());
        }
        let mut tokens: Tokens<'_> = Tokens(&self.bytes[start..]);
        let is_map: bool = matches!(tokens.next()?, Token::Map(_));
        let (first, mut items): (usize, Vec<[&[u8]; 2]>) = (self.bytes.len() - tokens.0.len(), Vec::new());
        while !tokens.0.is_empty() {
            items.push([tokens.value()?, if is_map { tokens.value()? } else { &[] }]);
        }
        items.sort_unstable();
        let sorted: Vec<u8> = items.as_flattened().concat();
        self.bytes[first..].copy_from_slice(&sorted);
        Ok(())
    }

    pub(super) fn noting_data_keys(self) -> Self {
        Encoder { data_keys: Some(HashSet::new()), ..self }
    }

    pub(super) fn encode<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Self, Error> {
        value.serialize(&mut self)?;
        Ok(self)
    }

    fn nested<T: Serialize + ?Sized>(&mut self, levels: usize, value: &T) -> Result<(), Error> {
        self.descend(levels)?;
        value.serialize(&mut *self)?;
        self.depth -= levels;
        Ok(())
    }

    #[inline]
    fn descend(&mut self, levels: usize) -> Result<(), Error> {
        self.depth += levels;
        if self.depth > self.depth_max {
            return Err(too_deep(self.depth_max));
        }
        if self.sink.is_some() && self.bytes.len() >= WINDOW_BYTES { self.drain() } else { Ok(()) }
    }

    fn extension(&mut self, kind: i8, data: &[u8]) -> Result<(), Error> {
        written(write::write_ext_meta(&mut self.bytes, length(data.len())?, kind))?;
        self.bytes.extend_from_slice(data);
        Ok(())
    }

    /// Marks the value at the offset `start` as the content of a `Some`, if it is null or empty.
    #[inline]
    fn finish_some(&mut self, start: u64) -> Result<(), Error> {
        // Only a value with items can begin in the sink.
        let Some(start) = start.checked_sub(self.drained) else { return Ok(()) };
        let start = start as usize;
        match self.bytes[start..] {
            [marker] => {
                let longer: &[u8] = match Marker::from_u8(marker) {
                    Marker::Null => return self.some_null(start, 0),
                    // With the short header, an old build could ignore `Some` of an empty value.
                    Marker::FixStr(0) => &[Marker::Str8.to_u8(), 0],
                    Marker::FixArray(0) => &[Marker::Array16.to_u8(), 0, 0],
                    Marker::FixMap(0) => &[Marker::Map16.to_u8(), 0, 0],
                    _ => return Ok(()),
                };
                self.bytes.truncate(start);
                self.bytes.extend_from_slice(longer);
                Ok(())
            }
            [marker, 0] if marker == Marker::Bin8.to_u8() => {
                self.bytes.truncate(start);
                self.bytes.extend([Marker::Bin16.to_u8(), 0, 0]);
                Ok(())
            }
            [marker, _, count] if marker == Marker::FixExt1.to_u8() => self.some_null(start, count),
            _ => Ok(()),
        }
    }

    /// Replaces the null at `start`, which has `inner` `Some`s around it, by one with another `Some`.
    fn some_null(&mut self, start: usize, inner: u8) -> Result<(), Error> {
        let count: u8 = inner.checked_add(1).ok_or_else(|| too_deep(u8::MAX.into()))?;
        self.somes += 1;
        self.bytes.truncate(start);
        self.extension(SOME_NULL, &[count])
    }

    /// Begins a map whose only key is the name of a variant.
    fn variant(&mut self, name: &str) -> Result<(), Error> {
        written(write::write_map_len(&mut self.bytes, 1))?;
        self.serialize_str(name)
    }

    fn begin(
        &mut self,
        is_map: bool,
        announced: Option<usize>,
        levels: usize,
    ) -> Result<Items<'_, 's>, Error> {
        let (start, bytes): (usize, &mut Vec<u8>) = (self.bytes.len(), &mut self.bytes);
        match (announced, is_map) {
            (Some(count), true) => written(write::write_map_len(bytes, length(count)?))?,
            (Some(count), false) => written(write::write_array_len(bytes, length(count)?))?,
            (None, true) => bytes.extend([Marker::Map32.to_u8(), 0, 0, 0, 0]),
            (None, false) => bytes.extend([Marker::Array32.to_u8(), 0, 0, 0, 0]),
        }
        self.unfinished += usize::from(announced.is_none());
        Ok(Items { encoder: self, start, announced, count: 0, levels, key: 0 })
    }

    fn begin_collection(&mut self, is_map: bool, announced: Option<usize>) -> Result<Items<'_, 's>, Error> {
        let Some(count) = announced.filter(|_| self.marks_collections) else {
            return self.begin(is_map, announced, 1);
        };
        let start: usize = self.bytes.len();
        self.bytes.push(if is_map { Marker::Map32 } else { Marker::Array32 }.to_u8());
        self.bytes.extend(length(count)?.to_be_bytes());
        Ok(Items { encoder: self, start, announced, count: 0, levels: 1, key: 0 })
    }

    /// Notes the field whose name begins at `key`, if its value is empty.
    fn note_field(&mut self, key: usize) {
        let Some(fields) = &mut self.empty_fields else { return };
        let mut tokens: Tokens<'_> = Tokens(&self.bytes[key..]);
        if let Ok(Token::Str(name)) = tokens.next()
            && tokens.next_is_empty()
        {
            let end: usize = self.bytes.len() - tokens.0.len();
            fields.entry(name.to_owned()).or_default().push(end - name.len()..end);
        }
    }
}

fn length(length: usize) -> Result<u32, Error> {
    u32::try_from(length).map_err(|_| Error::custom("a string or collection is longer than 4,294,967,295"))
}

fn exact((least, most): (usize, Option<usize>)) -> Option<usize> {
    most.filter(|most| *most == least)
}

fn written<T, E: std::error::Error>(result: Result<T, E>) -> Result<(), Error> {
    result.map(drop).map_err(Error::custom)
}

macro_rules! widen {
    ($($method:ident($from:ty) => $wider:ident),*) => {$(
        fn $method(self, value: $from) -> Result<(), Error> {
            self.$wider(value.into())
        }
    )*};
}

impl<'a, 's> Serializer for &'a mut Encoder<'s> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Items<'a, 's>;
    type SerializeTuple = Items<'a, 's>;
    type SerializeTupleStruct = Items<'a, 's>;
    type SerializeTupleVariant = Items<'a, 's>;
    type SerializeMap = Items<'a, 's>;
    type SerializeStruct = Items<'a, 's>;
    type SerializeStructVariant = Items<'a, 's>;

    widen!(serialize_u8(u8) => serialize_u64, serialize_u16(u16) => serialize_u64);
    widen!(serialize_i8(i8) => serialize_i64, serialize_i16(i16) => serialize_i64);
    widen!(serialize_u32(u32) => serialize_u64, serialize_i32(i32) => serialize_i64);

    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        written(write::write_bool(&mut self.bytes, value))
    }

    fn serialize_u64(self, value: u64) -> Result<(), Error> {
        written(write::write_uint(&mut self.bytes, value))
    }

    fn serialize_i64(self, value: i64) -> Result<(), Error> {
        written(write::write_sint(&mut self.bytes, value))
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        match u64::try_from(value) {
            Ok(value) => self.serialize_u64(value),
            Err(_) => self.extension(U128, &value.to_be_bytes()),
        }
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        match (i64::try_from(value), u128::try_from(value)) {
            (Ok(value), _) => self.serialize_i64(value),
            (_, Ok(value)) => self.serialize_u128(value),
            _ => self.extension(I128, &value.to_be_bytes()),
        }
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        written(write::write_f32(&mut self.bytes, value))
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        written(write::write_f64(&mut self.bytes, value))
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        length(value.len())?;
        written(write::write_str(&mut self.bytes, value))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        length(value.len())?;
        written(write::write_bin(&mut self.bytes, value))
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        let start: u64 = self.drained + self.bytes.len() as u64;
        value.serialize(&mut *self)?;
        self.finish_some(start)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        written(write::write_nil(&mut self.bytes))
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.variant(variant)?;
        self.nested(1, value)
    }

    fn serialize_seq(self, count: Option<usize>) -> Result<Items<'a, 's>, Error> {
        self.begin_collection(false, count)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<(), Error> {
        let (start, mut items) = (self.bytes.len(), items.into_iter());
        let mut list: Items<'_, 's> = self.begin_collection(false, exact(items.size_hint()))?;
        items.try_for_each(|item| list.item(&item))?;
        list.finish()?;
        self.sort(start, type_name::<I::IntoIter>())
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> Result<(), Error> {
        let (start, mut entries) = (self.bytes.len(), entries.into_iter());
        let mut map: Items<'_, 's> = self.begin_collection(true, exact(entries.size_hint()))?;
        entries.try_for_each(|(key, value)| ser::SerializeMap::serialize_entry(&mut map, &key, &value))?;
        map.finish()?;
        self.sort(start, type_name::<I::IntoIter>())
    }

    fn serialize_tuple(self, count: usize) -> Result<Items<'a, 's>, Error> {
        self.begin(false, Some(count), 1)
    }

    fn serialize_tuple_struct(self, _: &'static str, count: usize) -> Result<Items<'a, 's>, Error> {
        self.begin(false, Some(count), 1)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        count: usize,
    ) -> Result<Items<'a, 's>, Error> {
        self.variant(variant)?;
        self.begin(false, Some(count), 2)
    }

    fn serialize_map(self, count: Option<usize>) -> Result<Items<'a, 's>, Error> {
        self.begin_collection(true, count)
    }

    fn serialize_struct(self, _: &'static str, count: usize) -> Result<Items<'a, 's>, Error> {
        self.begin(true, Some(count), 1)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        count: usize,
    ) -> Result<Items<'a, 's>, Error> {
        self.variant(variant)?;
        self.begin(true, Some(count), 2)
    }
}

/// An array or a map that is being written.
pub(super) struct Items<'a, 's> {
    encoder: &'a mut Encoder<'s>,
    /// Where the header begins.
    start: usize,
    announced: Option<usize>,
    count: usize,
    /// The items of a variant are two levels deeper than the variant.
    levels: usize,
    /// Where the last key begins.
    key: usize,
}

impl Items<'_, '_> {
    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.count += 1;
        self.encoder.nested(self.levels, value)
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        let key: usize = self.encoder.bytes.len();
        self.encoder.serialize_str(name)?;
        self.item(value)?;
        self.encoder.note_field(key);
        Ok(())
    }

    fn finish(self) -> Result<(), Error> {
        let (start, count): (usize, usize) = (self.start, self.count);
        match self.announced {
            None => {
                self.encoder.bytes[start + 1..start + 5].copy_from_slice(&length(count)?.to_be_bytes());
                self.encoder.unfinished -= 1;
            }
            Some(announced) if announced == count => {}
            Some(announced) => {
                return Err(Error::custom(format_args!(
                    "`serialize` announces {announced} items, not {count}"
                )));
            }
        }
        Ok(())
    }
}

macro_rules! items {
    ($($name:ident::$method:ident($($key:ident)?) => $write:ident),*) => {$(
        impl ser::$name for Items<'_, '_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($key: &'static str,)?
                value: &T,
            ) -> Result<(), Error> {
                self.$write($($key,)? value)
            }

            fn end(self) -> Result<(), Error> {
                self.finish()
            }
        }
    )*};
}

items!(
    SerializeSeq::serialize_element() => item,
    SerializeTuple::serialize_element() => item,
    SerializeTupleStruct::serialize_field() => item,
    SerializeTupleVariant::serialize_field() => item,
    SerializeStruct::serialize_field(name) => field,
    SerializeStructVariant::serialize_field(name) => field
);

impl ser::SerializeMap for Items<'_, '_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = self.encoder.bytes.len();
        self.encoder.unfinished += 1;
        self.encoder.nested(1, key)?;
        self.encoder.unfinished -= 1;
        // In a struct with `flatten`, serde passes the names of fields as `str`, and the keys of a map as
        // their own type. Another build may have a field for such a key, so the key gets the longest header.
        if self.announced.is_none()
            && type_name::<T>() != type_name::<str>()
            && let Ok(Token::Str(text)) = Tokens(&self.encoder.bytes[self.key..]).peek()
        {
            let header = [Marker::Str32.to_u8()].into_iter().chain(length(text.len())?.to_be_bytes());
            let end: usize = self.encoder.bytes.len() - text.len();
            self.encoder.bytes.splice(self.key..end, header);
        }
        let key: Tokens<'_> = Tokens(&self.encoder.bytes[self.key..]);
        if let Some(keys) = &mut self.encoder.data_keys
            && (self.announced.is_some() || key.next_is_flattened_key())
            && let Ok(Token::Str(text)) = key.peek()
        {
            keys.insert(hash(text));
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.item(value)?;
        // serde presents a struct with `flatten` as a map of unknown length.
        if self.announced.is_none() && !Tokens(&self.encoder.bytes[self.key..]).next_is_flattened_key() {
            self.encoder.note_field(self.key);
        }
        Ok(())
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}
