//! A compact JSON value. A `serde_json::Value` needs 600 bytes for the smallest object.

use std::{borrow::Cow, cell::Cell, fmt};

use serde::{
    Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};

pub(super) enum Outline<'a> {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(Cow<'a, str>),
    Array(Box<[Outline<'a>]>),
    /// Sorted by name.
    Object(Box<[Field<'a>]>),
}

pub(super) type Field<'a> = (Cow<'a, str>, Outline<'a>);

impl<'a> Outline<'a> {
    pub(super) fn items(&self) -> &[Outline<'a>] {
        if let Outline::Array(items) = self { items } else { &[] }
    }

    pub(super) fn fields(&self) -> &[Field<'a>] {
        if let Outline::Object(fields) = self { fields } else { &[] }
    }

    pub(super) fn field(&self, name: &str) -> Option<&Outline<'a>> {
        let fields = self.fields();
        Some(&fields[fields.binary_search_by(|(other, _)| (**other).cmp(name)).ok()?].1)
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Outline::Text(text) = self { Some(text) } else { None }
    }

    pub(super) fn of(json: &'a [u8]) -> Option<Outline<'a>> {
        Some(Outline::read(json, None)?.0)
    }

    /// Keeps only the fields and items that `self` has too, because the defaults of omitted fields can be
    /// many times as large as a request. Also returns the number of all values that are not null.
    pub(super) fn overlap<'b>(&self, json: &'b [u8]) -> Option<(Outline<'b>, usize)> {
        Outline::read(json, Some(self))
    }

    fn read(json: &'a [u8], filter: Option<&Outline<'_>>) -> Option<(Outline<'a>, usize)> {
        let size = Cell::new(0);
        let outline =
            Reader { filter, size: &size }.deserialize(&mut serde_json::Deserializer::from_slice(json));
        Some((outline.ok()?, size.get()))
    }
}

#[derive(Clone, Copy)]
struct Reader<'a> {
    filter: Option<&'a Outline<'a>>,
    size: &'a Cell<usize>,
}

impl<'a> Reader<'a> {
    /// Returns the reader for a field or an item, and whether to keep its result.
    fn inner(self, find: impl FnOnce(&'a Outline<'a>) -> Option<&'a Outline<'a>>) -> (Reader<'a>, bool) {
        match self.filter.map(find) {
            Some(None) => (Reader { filter: Some(&Outline::Null), ..self }, false),
            found => (Reader { filter: found.flatten(), ..self }, true),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Outline<'de>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Outline<'de>, D::Error> {
        let outline = deserializer.deserialize_any(self)?;
        self.size.update(|size| size + usize::from(!matches!(outline, Outline::Null)));
        Ok(outline)
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty) $variant:ident)*) => {$(
        fn $method<E: Error>(self, value: $type) -> Result<Outline<'de>, E> {
            Ok(Outline::$variant(value as _))
        }
    )*};
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Outline<'de>;

    scalars! {
        visit_bool(bool) Bool  visit_u64(u64) Unsigned  visit_i64(i64) Signed
        visit_u128(u128) Float  visit_i128(i128) Float  visit_f64(f64) Float
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<Outline<'de>, E> {
        Ok(Outline::Null)
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Outline<'de>, E> {
        Ok(Outline::Text(text.into()))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Outline<'de>, E> {
        Ok(Outline::Text(text.to_owned().into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Outline<'de>, A::Error> {
        let mut items = Vec::with_capacity(1);
        loop {
            let (reader, keeps) = self.inner(|filter| filter.items().get(items.len()));
            let Some(item) = access.next_element_seed(reader)? else { break };
            items.extend(keeps.then_some(item));
        }
        Ok(Outline::Array(items.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Outline<'de>, A::Error> {
        let mut fields: Vec<Field<'de>> = Vec::with_capacity(1);
        let names = Reader { filter: None, size: &Cell::new(0) };
        while let Some(Outline::Text(name)) = access.next_key_seed(names)? {
            let (reader, keeps) = self.inner(|filter| filter.field(&name));
            let value = access.next_value_seed(reader)?;
            fields.extend(keeps.then_some((name, value)));
        }
        // As in a map, the last of several equal names counts.
        fields.reverse();
        fields.sort_by(|(a, _), (b, _)| a.cmp(b));
        fields.dedup_by(|(a, _), (b, _)| a == b);
        Ok(Outline::Object(fields.into()))
    }
}
