//! The JSON Schemas of the application's types, as the routes really read and write them.

use std::collections::BTreeSet;

use schemars::{JsonSchema, SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

pub(super) const REFERENCE_PREFIX: &str = "#/components/schemas/";

/// The keywords whose schemas describe the same value, and those whose schemas describe a part of it.
const COMBINERS: [&str; 3] = ["allOf", "anyOf", "oneOf"];
const PARTS: [&str; 5] = ["properties", "patternProperties", "prefixItems", "items", "additionalProperties"];

pub(super) type Describe = fn(&mut SchemaGenerator) -> Value;

pub(super) fn of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    generator.subschema_for::<T>().to_value()
}

pub(super) struct Schemas {
    /// The request and the response of each operation.
    pub(super) operations: Vec<(Value, Value)>,
    pub(super) named: Map<String, Value>,
}

impl Schemas {
    pub(super) fn new(operations: &[[Describe; 2]], refuses_unknown_fields: bool) -> Schemas {
        let settings =
            SchemaSettings::draft2020_12().with(|it| it.definitions_path = "/components/schemas".into());
        let mut requests = Side::new(settings.clone().for_deserialize(), operations.iter().map(|it| it[0]));
        let mut responses = Side::new(settings.for_serialize(), operations.iter().map(|it| it[1]));
        if refuses_unknown_fields {
            requests.close_objects();
        }
        // A type can have other required fields in a response than in a request.
        responses.avoid_names(&requests.named);
        requests.named.append(&mut responses.named);
        name_variants(&mut requests.named);
        Schemas {
            operations: requests.roots.into_iter().zip(responses.roots).collect(),
            named: requests.named,
        }
    }
}

/// The schemas of all requests, or of all responses.
struct Side {
    roots: Vec<Value>,
    named: Map<String, Value>,
}

impl Side {
    fn new(settings: SchemaSettings, types: impl Iterator<Item = Describe>) -> Side {
        let mut generator = settings.into_generator();
        let roots = types.map(|describe| describe(&mut generator)).collect();
        let mut side = Side { roots, named: generator.take_definitions(true) };
        side.visit(&BTreeSet::new(), &mut |schema, _| {
            add_range(schema);
            // A set accepts duplicates.
            schema.remove("uniqueItems");
        });
        let named = side.named.clone();
        side.visit(&BTreeSet::new(), &mut |schema, _| inline_fields(schema, &named));
        side
    }

    /// Visits each schema, and says whether another one has further fields of the same object. That is so for
    /// the named schemas in `flattened`.
    fn visit(&mut self, flattened: &BTreeSet<String>, visit: &mut dyn FnMut(&mut Map<String, Value>, bool)) {
        self.roots.iter_mut().for_each(|root| walk(root, false, visit));
        self.named.iter_mut().for_each(|(name, schema)| walk(schema, flattened.contains(name), visit));
    }

    fn close_objects(&mut self) {
        let mut flattened = BTreeSet::new();
        loop {
            let known = flattened.clone();
            self.visit(&known, &mut |schema, is_partial| {
                flattened
                    .extend(referenced(schema).filter(|_| is_partial || schema.contains_key("properties")));
            });
            if flattened == known {
                break;
            }
        }
        self.visit(&flattened, &mut |schema, is_partial| {
            let has_more = COMBINERS.iter().chain(&["$ref"]).any(|it| schema.contains_key(*it));
            if schema.contains_key("properties") && !is_partial && !has_more {
                schema.entry("additionalProperties").or_insert(false.into());
            }
        });
    }

    fn avoid_names(&mut self, taken: &Map<String, Value>) {
        let own = BTreeSet::from_iter(self.named.keys().cloned());
        let rename = |name: String| {
            let mut longer = (1..).map(|count| name.clone() + &"Response".repeat(count));
            let free = longer.find(|it| !taken.contains_key(it) && !own.contains(it));
            free.filter(|_| taken.contains_key(&name)).unwrap_or(name)
        };
        self.visit(&BTreeSet::new(), &mut |schema, _| {
            if let Some(name) = referenced(schema) {
                schema.insert("$ref".into(), format!("{REFERENCE_PREFIX}{}", rename(name)).into());
            }
        });
        self.named =
            std::mem::take(&mut self.named).into_iter().map(|(name, it)| (rename(name), it)).collect();
    }
}

fn referenced(schema: &Map<String, Value>) -> Option<String> {
    Some(schema.get("$ref")?.as_str()?.strip_prefix(REFERENCE_PREFIX)?.to_owned())
}

fn walk(schema: &mut Value, is_partial: bool, visit: &mut dyn FnMut(&mut Map<String, Value>, bool)) {
    // Both allow any value, but generators can't read the first.
    if *schema == true {
        *schema = json!({});
    }
    let Value::Object(schema) = schema else { return };
    visit(schema, is_partial);
    let has_fields = is_partial || schema.contains_key("properties");
    for (keyword, value) in schema {
        let is_combiner = COMBINERS.contains(&keyword.as_str());
        let is_partial = is_combiner && (has_fields || keyword == "allOf");
        match value {
            _ if !is_combiner && !PARTS.contains(&keyword.as_str()) => {}
            Value::Bool(_) if keyword == "additionalProperties" => {}
            Value::Array(schemas) => schemas.iter_mut().for_each(|it| walk(it, is_partial, visit)),
            Value::Object(fields) if PARTS[..2].contains(&keyword.as_str()) => {
                fields.values_mut().for_each(|it| walk(it, false, visit));
            }
            schema => walk(schema, false, visit),
        }
    }
}

/// schemars states the range only for small integers.
fn add_range(schema: &mut Map<String, Value>) {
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

/// Copies the fields of a struct into a variant that has a tag beside them, so that both can refuse others.
fn inline_fields(schema: &mut Map<String, Value>, named: &Map<String, Value>) {
    let target = referenced(schema).and_then(|name| named.get(&name));
    let is_struct = |it: &&Value| COMBINERS.iter().chain(&["$ref"]).all(|keyword| it.get(keyword).is_none());
    let Some(target) = target.filter(is_struct) else { return };
    let (Some(Value::Object(own)), Value::Object(fields)) =
        (schema.get_mut("properties"), &target["properties"])
    else {
        return;
    };
    // With an enum inside, the copy could need a copy of itself without end.
    if !target.to_string().contains("\"oneOf\"") {
        own.extend(fields.clone());
        if let Value::Array(required) = schema.entry("required").or_insert(json!([])) {
            required.extend(target["required"].as_array().into_iter().flatten().cloned());
        }
        schema.remove("$ref");
    }
}

/// Gives each variant with fields a schema of its own, named after it and its enum. Otherwise, generators
/// number the classes, or give two the same name.
fn name_variants(named: &mut Map<String, Value>) {
    for owner in Vec::from_iter(named.keys().cloned()) {
        for index in 0..named[&owner]["oneOf"].as_array().map_or(0, Vec::len) {
            let Some(fields) = named[&owner]["oneOf"][index]["properties"].as_object() else { continue };
            let tag = fields.values().find_map(|field| field.get("const")?.as_str());
            let words = tag.or(fields.keys().next().map(String::as_str)).unwrap_or_default();
            let words = words.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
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
