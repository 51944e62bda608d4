//! The names and texts of a JSON value. A `serde_json::Value` needs 600 bytes for the smallest object.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, SeqAccess, Visitor},
};

pub(super) enum Outline<'a> {
    Null,
    /// A number or a Boolean.
    Scalar,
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

    /// Counts the values that are not null.
    pub(super) fn size(&self) -> usize {
        let inner = self.items().iter().chain(self.fields().iter().map(|(_, value)| value));
        usize::from(!matches!(self, Outline::Null)) + inner.map(Outline::size).sum::<usize>()
    }
}

impl<'de> Deserialize<'de> for Outline<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Outline<'de>, D::Error> {
        deserializer.deserialize_any(Reader)
    }
}

struct Reader;

macro_rules! scalars {
    ($($method:ident($type:ty))*) => {$(
        fn $method<E: Error>(self, _: $type) -> Result<Outline<'de>, E> {
            Ok(Outline::Scalar)
        }
    )*};
}

impl<'de> Visitor<'de> for Reader {
    type Value = Outline<'de>;

    scalars! {
        visit_bool(bool) visit_u64(u64) visit_i64(i64) visit_u128(u128) visit_i128(i128) visit_f64(f64)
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
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(Outline::Array(items.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Outline<'de>, A::Error> {
        let mut fields: Vec<Field<'de>> = Vec::with_capacity(1);
        while let Some((Outline::Text(name), value)) = access.next_entry()? {
            fields.push((name, value));
        }
        // As in a map, the last of several equal names counts.
        fields.reverse();
        fields.sort_by(|(a, _), (b, _)| a.cmp(b));
        fields.dedup_by(|(a, _), (b, _)| a == b);
        Ok(Outline::Object(fields.into()))
    }
}
