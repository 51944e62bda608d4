//! Rewrites what schemars produces into equal schemas that client generators understand.

use std::ops::Range;

use serde_json::{Map, Value, json};

pub(super) const REFERENCE_PREFIX: &str = "#/components/schemas/";

/// The keywords whose schemas describe the same value.
pub(super) const COMBINERS: [&str; 3] = ["allOf", "anyOf", "oneOf"];

type Schema = Map<String, Value>;

pub(super) fn referenced(schema: &Schema) -> Option<String> {
    Some(schema.get("$ref")?.as_str()?.strip_prefix(REFERENCE_PREFIX)?.to_owned())
}

pub(super) fn simplify(schema: &mut Schema) {
    add_range(schema);
    // A set accepts duplicates.
    schema.remove("uniqueItems");
    if schema.get("type").is_some_and(|it| it == "array") && !schema.contains_key("prefixItems") {
        schema.entry("items").or_insert(json!({}));
    }
    // Generators drop the entries of such a map, whose keys are numbers.
    if let Some(Value::Object(patterns)) = schema.get("patternProperties")
        && let [(pattern, values)] = &Vec::from_iter(patterns.clone())[..]
        && !schema.contains_key("properties")
    {
        schema.remove("patternProperties");
        schema.insert("propertyNames".into(), json!({ "pattern": pattern }));
        schema.insert("additionalProperties".into(), values.clone());
    }
    // A generated parser gives up at the first constant that differs.
    for variant in variants(schema).iter_mut().filter_map(Value::as_object_mut) {
        if let Some(constant) = variant.remove("const") {
            variant.insert("enum".into(), json!([constant]));
        }
    }
}

fn variants(schema: &mut Schema) -> &mut [Value] {
    schema.get_mut("oneOf").and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}

/// schemars states the range only for small integers.
fn add_range(schema: &mut Schema) {
    let (minimum, maximum) = match schema.get("format").and_then(Value::as_str) {
        Some("int32") => (json!(i32::MIN), json!(i32::MAX)),
        Some("uint32") => (json!(0), json!(u32::MAX)),
        Some("int64" | "int") => (json!(i64::MIN), json!(i64::MAX)),
        Some("uint64" | "uint") => (json!(0), json!(u64::MAX)),
        _ => return,
    };
    schema.entry("minimum").or_insert(minimum);
    schema.entry("maximum").or_insert(maximum);
}

/// Lists all fields of an object in one schema, or in one for each variant. Generators ignore those beside a
/// reference or beside variants, as `tag` and `flatten` produce them.
pub(super) fn inline_fields(schema: &mut Schema, named: &Schema, copies: &mut Range<u32>) {
    let is_object = |it: &Value| it["type"] == "object" || it.get("oneOf").is_some_and(Value::is_array);
    while schema.contains_key("properties")
        && let Some(target) = referenced(schema).and_then(|name| named.get(&name)).filter(|it| is_object(it))
        && !(schema.contains_key("oneOf") && target.get("oneOf").is_some())
        && copies.next().is_some()
    {
        schema.remove("$ref");
        merge(schema, target);
    }
    if schema.contains_key("properties")
        && !variants(schema).is_empty()
        && variants(schema).iter().all(is_object)
    {
        let shared = ["type", "properties", "required"].into_iter().filter_map(|it| schema.remove_entry(it));
        let shared = Value::Object(shared.collect());
        variants(schema).iter_mut().filter_map(Value::as_object_mut).for_each(|it| merge(it, &shared));
    }
    let Some(Value::Array(all)) = schema.get_mut("oneOf") else { return };
    for mut variant in std::mem::take(all) {
        if let Value::Object(variant) = &mut variant {
            inline_fields(variant, named, copies);
        }
        match variant["oneOf"].as_array().filter(|_| variant.get("properties").is_none()) {
            Some(inner) => all.extend(inner.iter().cloned()),
            None => all.push(variant),
        }
    }
}

fn merge(schema: &mut Schema, other: &Value) {
    for (keyword, value) in other.as_object().into_iter().flatten() {
        match (schema.get_mut(keyword), value) {
            (Some(Value::Object(own)), Value::Object(more)) if keyword == "properties" => {
                own.extend(more.clone())
            }
            (Some(Value::Array(own)), Value::Array(more)) if keyword == "required" => {
                own.extend(more.clone())
            }
            (Some(_), _) => {}
            (None, _) => drop(schema.insert(keyword.clone(), value.clone())),
        }
    }
}

/// Gives each variant with fields a schema of its own, named after it and its enum. Otherwise, generators
/// number the classes, or give two the same name.
pub(super) fn name_variants(named: &mut Schema) {
    for owner in Vec::from_iter(named.keys().cloned()) {
        for index in 0..named[&owner]["oneOf"].as_array().map_or(0, Vec::len) {
            let Some(fields) = named[&owner]["oneOf"][index]["properties"].as_object() else { continue };
            let tags = Vec::from_iter(fields.values().filter_map(|field| field.get("const")?.as_str()));
            let words = if tags.is_empty() { fields.keys().map(String::as_str).collect() } else { tags };
            let words = words.iter().flat_map(|it| it.split(|it: char| !it.is_ascii_alphanumeric()));
            let words = words.filter(|it| !it.is_empty());
            let mut name = words.fold(owner.clone(), |name, it| name + &it[..1].to_uppercase() + &it[1..]);
            while named.contains_key(&name) {
                name += "Variant";
            }
            let reference = json!({ "$ref": format!("{REFERENCE_PREFIX}{name}") });
            let variant = std::mem::replace(&mut named[&owner]["oneOf"][index], reference);
            named.insert(name, variant);
        }
    }
}
