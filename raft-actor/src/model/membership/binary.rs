//! The fields of a membership in binary formats.
//!
//! A membership without extensions has the four fields that every release reads. Otherwise, a mark replaces
//! the version, and announces a fifth field with the version and the extensions.

use std::fmt;

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, MapAccess, SeqAccess, Visitor, value::MapAccessDeserializer},
};

use crate::model::{extensions::Extensions, membership::Member, types::NodeId};

/// An older release whose decoder ignores the fifth field treats this version as too new.
const EXTENDED: u32 = u32::MAX - 2;

pub(super) struct Binary {
    pub(super) members: Listed,
    pub(super) genesis: u64,
    pub(super) changed: bool,
    pub(super) version: u32,
    pub(super) extensions: Extensions,
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "Membership")]
struct Fields {
    members: Listed,
    genesis: u64,
    changed: bool,
    version: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    extended: Option<(u32, Extensions)>,
}

impl Binary {
    pub(super) fn serialize<S: Serializer>(self, serializer: S) -> Result<S::Ok, S::Error> {
        let Binary { members, genesis, changed, version, extensions } = self;
        let extended = (!extensions.is_empty() || version == EXTENDED).then_some((version, extensions));
        let version = if extended.is_some() { EXTENDED } else { version };
        Fields { members, genesis, changed, version, extended }.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Binary, D::Error> {
        let names = &["members", "genesis", "changed", "version", "extended"];
        let Fields { members, genesis, changed, version, extended } =
            deserializer.deserialize_struct("Membership", names, FieldsVisitor)?;
        let (version, extensions) = extended.unwrap_or((version, Extensions::default()));
        Ok(Binary { members, genesis, changed, version, extensions })
    }
}

/// Postcard does not store the number of fields, so a derived visitor would read past the fourth.
struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a membership")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Fields, A::Error> {
        let members = next(&mut fields, "members")?;
        let genesis = next(&mut fields, "genesis")?;
        let changed = next(&mut fields, "changed")?;
        let version = next(&mut fields, "version")?;
        let extended = if version == EXTENDED { next(&mut fields, "extended")? } else { None };
        Ok(Fields { members, genesis, changed, version, extended })
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Fields, A::Error> {
        Fields::deserialize(MapAccessDeserializer::new(fields))
    }
}

fn next<'de, A: SeqAccess<'de>, T: Deserialize<'de>>(
    fields: &mut A,
    name: &'static str,
) -> Result<T, A::Error> {
    fields.next_element()?.ok_or_else(|| Error::missing_field(name))
}

/// A map that keeps duplicate keys.
pub(super) struct Listed(pub(super) Vec<(NodeId, Member)>);

impl Serialize for Listed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(node, member)| (node, member)))
    }
}

impl<'de> Deserialize<'de> for Listed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Listed, D::Error> {
        deserializer.deserialize_map(Listed(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Listed {
    type Value = Listed;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of members")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Listed, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
