//! An adapter defines every hook of its trait. The hooks have defaults, so an omission would compile.
//!
//! An *adapter* is any generic implementation of one of the [`TRAITS`] in a library. A *hook* is a method or
//! a constant of such a trait.

use std::collections::{BTreeMap, BTreeSet};

use syn::{
    ImplItem, TraitItem, Type,
    visit::{self, Visit},
};

use super::{assert_none, code_of, contains_word, files};

const TRAITS: &str = "StateMachine BatchStateMachine BatchSource Queries Sharded Store StoreQueries";

/// Adapters, the hooks whose defaults they keep, and the reason. `M` is the blanket implementation of
/// `BatchStateMachine`. A `BatchSource` has the name of its file, too.
#[rustfmt::skip]
const DEFAULTS: &[(&str, &str, &str)] = &[
    ("Observed SerdeMachine Sessions", "ANSWER_IN_VIEW", "a client asks the store itself, not its wrapper"),
    ("SerdeMachine Standalone Release WithDeadline", "OUTBOXES",
     "only the defaults of `INFO`, `named_outbox` and `acknowledge_outbox` read it"),
    ("SerdeMachine Standalone Release WithDeadline", "clone_for_snapshot",
     "only `SerdeMachine` calls it, and can't wrap these types"),
    ("StoreMachine Standalone", "decode_command", "the default follows their `ENCODING`"),
    ("Shards StoreMachine Standalone Release DurableMachine WithDeadline Observed MonitoredStateMachine",
     "restore_in_one_pass", "it only saves memory, and the node falls back to `restore`"),
    ("M Shards Observed", "load_records backend sync",
     "their state lives in memory"),

    // Inside and outside of `Sessions`.
    ("apply::NewCommands database::StoredBatch exchange::OneEntry histories::SingleEntry",
     "refuse encoded_command", "only sessions call them, and these sources feed the application"),
    ("Sessions Shards MonitoredStateMachine",
     "erased_outputs is_retryable encode_first_layout_output convert_first_layout_output",
     "sessions and their clients call them on the state machine inside"),
    ("any_machine::Decoder single_entry::SingleEntry state_machine::MonitoredCommands", "acknowledgement",
     "only sessions decode an acknowledgement"),
    ("any_machine::Decoder single_entry::SingleEntry state_machine::MonitoredCommands database::StoredBatch \
      exchange::OneEntry histories::SingleEntry", "correct",
     "only sessions pass a correction, to a `StoreMachine`"),
    ("M Sessions Shards DurableMachine Observed MonitoredStateMachine", "is_undone",
     "a service asks the store itself, and no other state machine knows"),
    ("Shards", "change_feed outbox_view named_outbox", "readers ask each shard"),

    // Runs.
    ("M Shards StoreMachine DurableMachine Observed", "execute_batch",
     "sessions execute a run, and reach the store through its backend"),
    ("apply::NewCommands single_entry::SingleEntry database::StoredBatch exchange::OneEntry \
      histories::SingleEntry", "is_executed executed_entry answer", "their entries have commands"),
    ("index_tests::PlainEntry", "acknowledgement answer correct encoded_command executed_entry is_executed \
      refuse", "a test passes one plain command to a store without sessions"),

    // Old releases.
    ("Shards StoreMachine Standalone Observed MonitoredStateMachine", "decode_first_layout", NO_OLD_DATA),
    ("StoreMachine Standalone Observed", "encode_first_layout_output convert_first_layout_output",
     NO_OLD_DATA),
    ("Standalone WithDeadline", "restore_first_layout", NO_OLD_DATA),
    ("Standalone", "start_from_backup REPLACES_START_FROM_BACKUP", "a `Store` has only `raise_counters`"),

    // The private adapters of `Simulation`.
    ("WithDeadline Observed MonitoredStateMachine", "change_feed outbox_view named_outbox",
     NO_EVENTS),
    ("WithDeadline", "acknowledge_outbox", NO_EVENTS),
    ("exchange::OneEntry histories::SingleEntry", "acknowledgement", NO_EVENTS),
    ("WithDeadline", "raise_counters start_from_backup REPLACES_START_FROM_BACKUP", NO_BACKUPS),
    ("MonitoredStateMachine", "raise_counters", NO_BACKUPS),
    ("Observed", "INFO", "a `Simulation` has no skips, keys or deliveries"),
    ("state_machine::MonitoredCommands", "refuse", NO_SKIPS),
    ("Observed", "is_retryable", NO_KEYS),
    ("Observed", "CODEC", "a `Simulation` exports nothing"),
];

const NO_OLD_DATA: &str = "they never read data of release 0.1.0";
const NO_EVENTS: &str = "a `Simulation` neither reads nor delivers events";
const NO_BACKUPS: &str = "only a sharded `Simulation` restores a backup";
const NO_SKIPS: &str = "a command that panics fails a `Simulation`";
const NO_KEYS: &str = "a `Simulation` sends no idempotency keys";

/// Files that adapt a trait to another one, that trait, and the hooks that other code uses instead.
const BRIDGES: &[(&str, &str, &str)] = &[
    ("raft-actor/src/state/state_machine/batch.rs", "StateMachine", "OUTBOXES clone_for_snapshot"),
    ("raft-storage-file/src/store/machine.rs", "Store", "is_refusal"),
    ("raft-storage-file/src/store/standalone.rs", "Store", "TABLES CACHE_BYTES LOGS_ROWS is_refusal"),
];

struct Adapter {
    name: String,
    of_trait: String,
    /// Its methods and constants, and the macros that it calls.
    items: Vec<String>,
}

#[derive(Default)]
struct Libraries {
    /// The hooks of each trait, and those that each macro defines.
    hooks: BTreeMap<String, Vec<String>>,
    adapters: Vec<Adapter>,
    file: String,
}

fn name_of(path: &syn::Path) -> String {
    path.segments.last().map(|segment| segment.ident.to_string()).unwrap_or_default()
}

impl Visit<'_> for Libraries {
    fn visit_item_trait(&mut self, item: &syn::ItemTrait) {
        let hooks = item.items.iter().filter_map(|item| match item {
            TraitItem::Const(item) => Some(item.ident.to_string()),
            TraitItem::Fn(item) => Some(item.sig.ident.to_string()),
            _ => None,
        });
        self.hooks.entry(item.ident.to_string()).or_default().extend(hooks);
    }

    fn visit_item_macro(&mut self, item: &syn::ItemMacro) {
        let (Some(name), text) = (&item.ident, item.mac.tokens.to_string()) else { return };
        let words = Vec::from_iter(text.split_whitespace());
        let definitions = words.windows(2).filter(|pair| ["fn", "const"].contains(&pair[0]));
        self.hooks.insert(name.to_string(), definitions.map(|pair| pair[1].to_owned()).collect());
    }

    fn visit_item_impl(&mut self, item: &syn::ItemImpl) {
        visit::visit_item_impl(self, item);
        let Some(of_trait) = item.trait_.as_ref().map(|(path, _)| name_of(path)) else { return };
        if !contains_word(TRAITS, &of_trait) || item.generics.type_params().next().is_none() {
            return;
        }
        let name = match &*item.self_ty {
            Type::Path(it) if of_trait == "BatchSource" => format!("{}::{}", self.file, name_of(&it.path)),
            Type::Path(it) => name_of(&it.path),
            _ => format!("{}::_", self.file),
        };
        let items = item.items.iter().filter_map(|item| match item {
            ImplItem::Const(item) => Some(item.ident.to_string()),
            ImplItem::Fn(item) => Some(item.sig.ident.to_string()),
            ImplItem::Macro(item) => Some(name_of(&item.mac.path)),
            _ => None,
        });
        self.adapters.push(Adapter { name, of_trait, items: items.collect() });
    }
}

fn omissions(files: &[(String, String)]) -> Vec<String> {
    let mut libraries = Libraries::default();
    for (path, source) in files.iter().filter(|it| it.0.starts_with("raft-") && it.0.contains("/src/")) {
        libraries.file = path.trim_end_matches(".rs").rsplit('/').next().unwrap_or_default().to_owned();
        libraries.visit_file(&syn::parse_file(source).unwrap_or_else(|error| panic!("{path}: {error}")));
    }
    let Libraries { hooks, adapters, .. } = &libraries;
    let (mut omitted, mut errors) = (BTreeSet::new(), Vec::new());
    // An `Interface` only names the types for a client, and wraps no state machine.
    for Adapter { name, of_trait, items } in adapters.iter().filter(|it| it.name != "Interface") {
        let defined = Vec::from_iter(items.iter().filter_map(|it| hooks.get(it)).flatten().chain(items));
        let missing = hooks[of_trait].iter().filter(|hook| !defined.contains(hook));
        omitted.extend(missing.map(|hook| (name.as_str(), hook.as_str())));
    }
    for (names, kept, reason) in DEFAULTS {
        for (name, hook) in names.split(' ').flat_map(|name| kept.split(' ').map(move |hook| (name, hook))) {
            if !omitted.remove(&(name, hook)) {
                errors.push(format!("`{name}` does not omit `{hook}`; remove the exception \"{reason}\""));
            }
        }
    }
    for (path, of_trait, others) in BRIDGES {
        let code =
            code_of(&files.iter().find(|it| it.0 == *path).expect("the bridge exists").1) + " " + others;
        let missing = hooks[*of_trait].iter().filter(|hook| !contains_word(&code, hook));
        omitted.extend(missing.map(|hook| (*path, hook.as_str())));
    }
    for (name, hook) in omitted {
        errors.push(format!("`{name}` omits `{hook}`; forward it, or give a reason in {}", file!()));
    }
    errors
}

#[test]
fn adapters_define_every_hook() {
    assert_none(&omissions(&files(&[".rs"])));
}

#[test]
fn a_planted_omission_is_found() {
    let code = "trait StateMachine { const NEW: u8 = 0; fn new_hook() {} } impl<S> Queries for New<S> {}";
    let mut files = files(&[".rs"]);
    files.push(("raft-actor/src/new.rs".to_owned(), code.to_owned()));
    let errors = omissions(&files).join("\n");
    for expected in ["`Release` omits `NEW`", "batch.rs` omits `new_hook`", "`New` omits `answer_at`"] {
        assert!(errors.contains(expected), "{expected}: {errors}");
    }
}
