//! An export and an import give an equal state, or a refusal that names the value.

use std::{collections::BTreeMap, io};

use raft_harness::shapes::{Shape, Shelf, shapes};
use raft_service::{
    Conversion, Position, ShardedService, SnapshotView, StateMachine, StateMachineError,
    store::{self, AnyTable, Index, Store, StoreResult, Table, Transaction},
};
use serde::{Deserialize, Serialize};

use super::{house::*, *};

/// Saves an empty state, from which conversions make backups of any other one.
pub(super) async fn empty_backup(folder: &Folder) -> impl Fn() -> Conversion + use<> {
    let raft = folder.start(Service::builder(Shelf::default()), "empty", &[]).await;
    let backup = folder.save(&raft, "empty.backup").await;
    raft.node().shutdown().await;
    move || Conversion::from_memory(&backup, Shelf::default()).unwrap().1
}

type Wide = ((i8, i128), (u128, Vec<u8>), (String, ()));

const SHAPES: Table<Wide, Shape> = Table::new("shapes");

struct Rack;

impl Store for Rack {
    type Command = ();
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&SHAPES];

    fn apply(_: &mut Transaction, _: Position, (): ()) -> StoreResult<()> {
        Ok(())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

fn wide_key(random: &mut fastrand::Rng) -> Wide {
    let signed = [i128::MIN, -1, 0, i128::MAX, random.i128(..)][random.usize(..5)];
    let unsigned = random.u128(..) >> random.u32(..128);
    ((random.i8(..), signed), (unsigned, vec![0, random.u8(..)]), (format!("\0{}", random.char(..)), ()))
}

/// Exports a backup, and imports the result. Returns `None` if a NaN has a payload.
fn through<P: Program>(folder: &Folder, program: fn() -> P, name: &str, place: &str) -> Option<String> {
    match program().run(&["export", &folder.path(name)]) {
        Ok(lines) => Some(folder.import(program(), lines, &format!("{name}.again")).unwrap()),
        refused => {
            assert_refused(refused, &["would come back as another one", place, "--lossy"]);
            assert!(program().run(&["export", &folder.path(name), "--lossy"]).unwrap().contains("NaN"));
            None
        }
    }
}

#[tokio::test]
async fn random_states_come_back_equal_in_every_form() {
    let (folder, mut random, mut equal) = (Folder::new(), fastrand::Rng::with_seed(1), 0);
    let (empty, all) = (empty_backup(&folder).await, shapes(600));
    for (round, shapes) in all.chunks(20).enumerate() {
        let [plain, sharded, stored] = ["plain", "sharded", "stored"].map(|form| format!("{form}-{round}"));
        let shelf = Shelf(shapes.iter().cloned().enumerate().collect());
        empty().into_memory(folder.path(&plain), shelf.clone()).unwrap();
        if let Some(again) = through(&folder, || Service::builder(Shelf::default()), &plain, ", at `[") {
            assert_eq!(Conversion::from_memory(again, Shelf::default()).unwrap().0, shelf);
            equal += 1;
        }
        let shards = vec![Shelf::default(), shelf];
        empty().into_shards(folder.path(&sharded), shards.clone()).unwrap();
        if let Some(again) = through(&folder, ShardedService::<Shelf>::builder, &sharded, "shard 1") {
            assert_eq!(Conversion::from_shards::<Shelf>(again).unwrap().0, shards);
        }
        let rows = BTreeMap::from_iter(shapes.iter().map(|shape| (wide_key(&mut random), shape.clone())));
        let fill = |tables: &mut Transaction, _| {
            Ok(rows.iter().try_for_each(|(key, it)| tables.insert(SHAPES, key, it))?)
        };
        empty().into_store::<Rack>(folder.path(&stored), fill).unwrap();
        if let Some(again) = through(&folder, store::builder::<Rack>, &stored, "of the table `shapes`") {
            let tables = Conversion::from_store::<Rack>(again).unwrap().0;
            assert_eq!(
                tables.range(SHAPES, ..).unwrap().collect::<StoreResult<BTreeMap<_, _>>>().unwrap(),
                rows
            );
        }
    }
    assert!(equal >= 10, "only {equal} of 30 states were exported");
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Any<T>(pub(super) T);

impl<T: PartialEq + Serialize + serde::de::DeserializeOwned + Send + 'static> StateMachine for Any<T> {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}
}

/// A map that keeps a repeated key.
#[derive(Default, PartialEq)]
struct Twice;

impl Serialize for Twice {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map([("a", 1), ("a", 2)])
    }
}

impl<'de> Deserialize<'de> for Twice {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Twice, D::Error> {
        BTreeMap::<String, u8>::deserialize(from).map(|_| Twice)
    }
}

#[tokio::test]
async fn an_import_refuses_an_edit_that_the_type_would_not_keep() {
    type Row = (Twice, BTreeMap<String, u8>, f64, f32);
    let folder = Folder::new();
    let row: Row = (Twice, BTreeMap::from([("b".to_owned(), 1)]), f64::MAX, 0.5);
    let empty = empty_backup(&folder).await;
    empty().into_memory(folder.path("rows"), Any(vec![row])).unwrap();
    let program = || Service::builder(Any::<Vec<Row>>::default());
    let text = program().run(&["export", &folder.path("rows")]).unwrap();
    let import = |from, to| folder.import(program(), text.replace(from, to), "edited");
    assert_refused(import(r#""b":1"#, r#""b":1,"c":2,"b":3"#), &["line 3", "twice", "`[0][1].b`"]);
    assert_refused(import("0.5", "1e300"), &["line 3", "too large", "`[0][3]`"]);
    import("0.5", "3e38").unwrap();
}

/// Its snapshot has a field that serde skips.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Hidden {
    #[serde(skip)]
    secret: u8,
}

impl StateMachine for Hidden {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {}

    fn snapshot(&self) -> Option<SnapshotView> {
        let secret = self.secret;
        Some(Box::new(move |writer| writer.write_all(&[secret])))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(reader.read_exact(std::slice::from_mut(&mut self.secret))?)
    }
}

#[tokio::test]
async fn an_export_names_what_it_cannot_keep() {
    let folder = Folder::new();
    let empty = empty_backup(&folder).await;
    fn export<S: StateMachine + Default + PartialEq + Serialize + serde::de::DeserializeOwned>(
        conversion: Conversion,
        state: S,
    ) -> Result<String, String> {
        let folder = Folder::new();
        conversion.into_memory(folder.path("backup"), state).unwrap();
        Service::builder(S::default()).run(&["export", &folder.path("backup")])
    }
    let odd = BTreeMap::from([("odd".to_owned(), vec![0.5, f64::from_bits(f64::NAN.to_bits() + 1)])]);
    assert_refused(export(empty(), Any(odd)), &["at `odd[1]`"]);
    // Each of these levels needs three in JSON. A command has at most 256.
    let deep = (0..300).fold(serde_json::json!(1), |inner, _| serde_json::json!({ "$a": inner }));
    let text = export(empty(), Any(deep)).unwrap();
    let import = |text: &str| Folder::new().import(Service::builder(Any::<Value>::default()), text, "deep");
    import(&text).unwrap();
    let deeper = format!(r#"{{"deep":{}{},"$map""#, "[".repeat(100_000), "]".repeat(100_000));
    assert_refused(import(&text.replacen(r#"{"$map""#, &deeper, 1)), &["1500 levels"]);
    assert_refused(export(empty(), Hidden { secret: 7 }), &["`snapshot` writes something", "--lossy"]);
    export(empty(), Hidden { secret: 0 }).unwrap();
    let text = export(empty(), Any((u64::MAX, 0.1_f32, "\u{1b}\u{9b}é".to_owned(), -f64::NAN))).unwrap();
    let line = r#"{"state":[{"$int":"18446744073709551615"},0.1,"\u001b\u009bé",{"$float":"-NaN"}]}"#;
    assert_eq!(text.lines().nth(1), Some(line));

    empty()
        .into_store::<Disk>(folder.path("stored"), |tables, at| {
            Ok(tables.publish(CHANGES, at, &Effect::Erased).map(drop)?)
        })
        .unwrap();
    assert_refused(house::<Price>().run(&["export", &folder.path("stored")]), &["needs version 3"]);
    assert_refused(store::builder::<Disk>().run(&["export", &folder.path("empty.backup")]), &["not a store"]);
    empty()
        .into_store::<Rack>(folder.path("rack"), |tables, _| {
            Ok(tables.insert(SHAPES, &Wide::default(), &Shape::Unit)?)
        })
        .unwrap();
    assert_refused(
        store::builder::<Disk>().run(&["export", &folder.path("rack")]),
        &["`shapes` is not in `Store::TABLES`"],
    );
    assert_refused(
        Service::custom(Shelf::default()).run(&["export", &folder.path("empty.backup")]),
        &["only `replay`"],
    );

    let mut damaged = fs::read(folder.path("stored")).unwrap();
    damaged.pop();
    fs::write(folder.path("damaged"), damaged).unwrap();
    for out in [&[][..], &["--out", &folder.path("partial")]] {
        assert_refused(
            store::builder::<Disk>().run(&[&["export", &folder.path("damaged")], out].concat()),
            &["is missing"],
        );
    }
    assert!(!Path::new(&folder.path("partial")).exists());
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Note {
    #[serde(default)]
    topic: u32,
    text: String,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct OldNote {
    text: String,
}

const NOTES: Table<u32, Note> = Table::new("notes");
const OLD_NOTES: Table<u32, OldNote> = Table::new("notes");
const BY_TOPIC: Index<u32, Note, u32> = NOTES.index("topics", |_, note| note.topic);

struct Notes<const IS_OLD: bool>;

impl<const IS_OLD: bool> Store for Notes<IS_OLD> {
    type Command = ();
    type Output = ();
    const TABLES: &[&dyn AnyTable] = if IS_OLD { &[&OLD_NOTES] } else { &[&NOTES, &BY_TOPIC] };

    fn apply(_: &mut Transaction, _: Position, (): ()) -> StoreResult<()> {
        Ok(())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test]
async fn an_export_adds_new_fields_and_an_import_indexes_rows_in_any_order() {
    let folder = Folder::new();
    let (empty, old, program) =
        (empty_backup(&folder).await, folder.path("old"), store::builder::<Notes<false>>);
    let note = OldNote { text: "a \"\\\n\x7f".to_owned() };
    empty().into_store::<Notes<true>>(&old, |it, _| Ok(it.insert(OLD_NOTES, &0, &note)?)).unwrap();
    let exported: String = program().run(&["export", &old]).unwrap();
    assert!(exported.contains(r#"{"topic":0,"text":"a \"\\\n\u007f"}"#), "{exported}");

    // One large row makes the index take several steps.
    for large in [0, 1 << 20] {
        let line = |id: u32| {
            let (topic, text) = (id % 7, "x".repeat(if id == 1 { large } else { 0 }));
            format!(
                "{{\"table\":\"notes\",\"key\":{id},\"value\":{{\"topic\":{topic},\"text\":\"{text}\"}}}}\n"
            )
        };
        let lines: String = (100..200).chain(1..100).chain(200..300).map(line).collect();
        let backup = folder.import(program(), exported.clone() + &lines, &format!("new-{large}")).unwrap();
        let tables = Conversion::from_store::<Notes<false>>(backup).unwrap().0;
        let rows = tables.index(BY_TOPIC).unwrap().unwrap().rows().unwrap();
        let mut expected: Vec<u32> = (0..300).collect();
        expected.sort_by_key(|id| id % 7);
        assert_eq!(Vec::from_iter(rows.map(|row| row.unwrap().0)), expected);
    }
}
