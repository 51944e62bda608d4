//! The JSON Schemas of the application's types, as the routes really read and write them.

use std::collections::BTreeSet;

use schemars::{JsonSchema, SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

use super::rewrites::{COMBINERS, REFERENCE_PREFIX, inline_fields, name_variants, referenced, simplify};

/// A recursive type could need copies of itself without end.
const COPIES_MAX: u32 = 10_000;

/// The keywords whose schemas describe a part of a value.
const PARTS: [&str; 5] = ["properties", "patternProperties", "prefixItems", "items", "additionalProperties"];

pub(super) type Describe = fn(&mut SchemaGenerator) -> Value;

pub(super) fn of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    generator.subschema_for::<T>().to_value()
}

#[derive(Clone)]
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
        let (named, mut copies) = (side.named.clone(), 0..COPIES_MAX);
        side.visit(&BTreeSet::new(), &mut |schema, _| inline_fields(schema, &named, &mut copies));
        side.visit(&BTreeSet::new(), &mut |schema, _| simplify(schema));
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
            if schema.get("type").is_some_and(|it| it == "object") && !is_partial && !has_more {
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
