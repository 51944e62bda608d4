//! Finds the names of a struct's fields without a value.

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, Expected, Visitor, value::Error},
    forward_to_deserialize_any,
};

/// Returns `None` unless `V` is a struct. The names include aliases, and a struct with `flatten` has none.
pub(super) fn fields_of<V: for<'de> Deserialize<'de>>() -> Option<&'static [&'static str]> {
    let mut fields: Option<&'static [&'static str]> = None;
    let _ = V::deserialize(Probe(&mut fields));
    fields
}

struct Probe<'a>(&'a mut Option<&'static [&'static str]>);

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct seq
        tuple tuple_struct enum identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there is no value"))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = Some(fields);
        self.deserialize_any(visitor)
    }

    /// A struct with `flatten` asks for a map, and only its visitor's description tells the two apart.
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        *self.0 = (&visitor as &dyn Expected).to_string().starts_with("struct ").then_some(&[]);
        self.deserialize_any(visitor)
    }
}
