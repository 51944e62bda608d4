//! Tests which statements the database executes, and what happens to the others.

use std::sync::Arc;

use raft_actor::{Config, Node, NodeId, runtime::SharedRuntime};
use raft_actor_testkit::{Cluster, SimRuntime};
use serde_json::{Value as Json, json};

use crate::{database::Database, statement};

/// Runs a test with a single node, whose database is empty.
fn with_a_node(test: impl AsyncFnOnce(&Node<Database>)) {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let path = directory.path().join("database.sqlite");
    let simulator = SimRuntime::new(1);
    let runtime: SharedRuntime = Arc::new(simulator.node("machine"));
    simulator.run_until(async {
        let open = move || Database::open(&path).expect("the database can be opened");
        let cluster = Cluster::start(runtime, 1, Config::default(), open).await.expect("the node starts");
        test(cluster.node(NodeId(1))).await;
        cluster.shutdown().await;
    });
}

async fn write(node: &Node<Database>, sql: &str, parameters: &[Json]) -> Result<u64, String> {
    match node.write(statement(sql, parameters)).await {
        Ok(output) => output,
        Err(error) => panic!("{sql}: {error}; the node has stopped: {:?}", node.stopped().await),
    }
}

async fn query(node: &Node<Database>, sql: &str) -> Result<Vec<Vec<Json>>, String> {
    let reader = node.read(Database::reader).await.expect("the read succeeds");
    statement(sql, &[]).query(&mut reader.expect("the database opens")).map_err(|error| error.to_string())
}

async fn rows(node: &Node<Database>, sql: &str) -> Vec<Vec<Json>> {
    query(node, sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"))
}

#[test]
fn statements_with_parameters_change_the_database() {
    with_a_node(async |node| {
        assert_eq!(write(node, "CREATE TABLE t (a, b)", &[]).await, Ok(0));
        let values = [json!(1), json!("one"), json!(2.5), json!(null)];
        assert_eq!(write(node, "INSERT INTO t VALUES (?, ?), (?, ?)", &values).await, Ok(2));
        assert_eq!(write(node, "CREATE INDEX i ON t (a)", &[]).await, Ok(0));
        assert_eq!(write(node, "ALTER TABLE t ADD COLUMN c DEFAULT 7", &[]).await, Ok(0));
        assert_eq!(
            rows(node, "SELECT * FROM t ORDER BY a").await,
            [[json!(1), json!("one"), json!(7)], [json!(2.5), json!(null), json!(7)]]
        );
        assert_eq!(write(node, "DELETE FROM t WHERE a = ?", &[json!(1)]).await, Ok(1));
        assert_eq!(write(node, "DROP TABLE t", &[]).await, Ok(0));
    });
}

/// Each of these statements would have another result on each node, would disturb the node, or fails after it
/// has changed something.
const REJECTED: &[&str] = &[
    "INSERT INTO t VALUES (random())",
    "INSERT INTO t VALUES (hex(randomblob(4)))",
    "INSERT INTO t VALUES (datetime('now'))",
    "INSERT INTO t VALUES (CURRENT_TIMESTAMP)",
    "INSERT INTO t VALUES (last_insert_rowid())",
    "INSERT INTO t VALUES (changes())",
    "INSERT INTO t VALUES (sqlite_version())",
    "INSERT INTO clock (a) VALUES (7)",
    "INSERT INTO dice (a) VALUES (7)",
    "INSERT INTO t SELECT file FROM pragma_database_list",
    "INSERT INTO t SELECT pageno FROM dbstat",
    "INSERT INTO t WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT x FROM n",
    "INSERT OR ROLLBACK INTO t VALUES (1)",
    "INSERT OR FAIL INTO t VALUES (7), (1)",
    "INSERT INTO t VALUES (7) RETURNING a",
    "INSERT INTO t VALUES (7); INSERT INTO t VALUES (8)",
    "INSERT INTO t VALUES (?)",
    "INSERT INTO missing VALUES (7)",
    "CREATE TEMP TABLE temporary (a)",
    "CREATE VIRTUAL TABLE pages USING dbstat",
    "CREATE VIRTUAL TABLE words USING fts5(a)",
    "CREATE TABLE late (a REFERENCES t DEFERRABLE INITIALLY DEFERRED)",
    "CREATE TRIGGER stop AFTER INSERT ON raft BEGIN SELECT RAISE(ABORT, 'no'); END",
    "INSERT INTO t SELECT key FROM raft",
    "DELETE FROM Raft",
    "DROP TABLE raft",
    "ALTER TABLE raft RENAME TO other",
    "CREATE INDEX i ON raft (key)",
    "CREATE TRIGGER snap AFTER INSERT ON t BEGIN DELETE FROM raft; END",
    // A restarted node loses temporary objects.
    "CREATE TABLE temp.x (a)",
    "CREATE TABLE \"TEMP\".x AS SELECT 1",
    "CREATE VIEW temp.x AS SELECT 1",
    "CREATE TRIGGER temp.x AFTER INSERT ON t BEGIN DELETE FROM t; END",
    // The node could no longer store its records.
    "CREATE TABLE c (k REFERENCES raft(value))",
    "CREATE TABLE c (k, FOREIGN KEY (k) REFERENCES 'RAFT')",
    "ALTER TABLE t ADD COLUMN k REFERENCES [raft](value)",
    // These depend on the layout of the file, or on the batches of the node.
    "INSERT INTO t SELECT count(*) + 7 FROM DBSTAT",
    "INSERT INTO t SELECT max(rootpage) FROM sqlite_schema",
    "CREATE TABLE c AS SELECT * FROM Sqlite_Master",
    "INSERT INTO t SELECT count(*) + 7 FROM (SELECT x'00' AS value) NATURAL JOIN raft",
    // The ids run out, or become random.
    "CREATE TABLE c (id INTEGER PRIMARY KEY AUTOINCREMENT)",
    "INSERT INTO t (rowid, a) VALUES (9223372036854775807, 7)",
    "INSERT INTO t (rowid, a) VALUES (9223372036854775806, 7), (NULL, 8), (NULL, 9)",
    "INSERT OR ROLLBACK INTO t (rowid, a) VALUES (9223372036854775807, 7), (NULL, 1)",
    "UPDATE t SET rowid = 9223372036854775807",
    "INSERT INTO trap VALUES (7)",
    // The database would not open again.
    "CREATE TABLE pragma_function_list (a)",
    "ALTER TABLE dice RENAME TO pragma_function_list",
    "CREATE TABLE c (a CHECK (load_extension(a)))",
    "CREATE TABLE c (a CHECK (fts3_tokenizer(a)))",
    "ANALYZE",
    "INSERT INTO t VALUES (abs(-9223372036854775808))",
    "INSERT INTO t VALUES (zeroblob(2000000000))",
    "BEGIN",
    "COMMIT",
    "SAVEPOINT s",
    "RELEASE statement",
    "PRAGMA user_version = 7",
    "ATTACH 'other' AS other",
    "VACUUM",
    "nonsense",
    "",
    "-- nothing",
];

#[test]
fn a_rejected_statement_changes_nothing_and_does_not_stop_the_node() {
    with_a_node(async |node| {
        for sql in [
            "CREATE TABLE t (a PRIMARY KEY)",
            "CREATE TABLE clock (a, at DEFAULT CURRENT_TIMESTAMP)",
            "CREATE TABLE dice (a, b DEFAULT (random()))",
            "CREATE TABLE trap (a)",
            "CREATE TRIGGER snap AFTER INSERT ON trap BEGIN UPDATE t SET rowid = 0x7fffffffffffffff; END",
            "INSERT INTO t VALUES (1)",
        ] {
            write(node, sql, &[]).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        }
        let schema = rows(node, "SELECT * FROM sqlite_schema").await;
        for sql in REJECTED {
            let error = write(node, sql, &[]).await;
            println!("{sql}: {error:?}");
            assert!(error.is_err(), "{sql}");
        }
        assert_eq!(
            rows(node, "SELECT a FROM t UNION SELECT a FROM clock UNION SELECT a FROM dice").await,
            [[1]]
        );
        assert_eq!(rows(node, "SELECT * FROM sqlite_schema").await, schema);
        assert_eq!(rows(node, "SELECT rowid FROM t").await, [[1]]);
    });
}

#[test]
fn ordinary_statements_resemble_rejected_ones_but_work() {
    with_a_node(async |node| {
        for sql in [
            "CREATE TABLE main.drafts (id INTEGER PRIMARY KEY, temp, raft_id, extra)",
            "CREATE TABLE notes (draft REFERENCES drafts ON DELETE CASCADE)",
            "CREATE VIEW warm AS SELECT temp FROM drafts WHERE temp > 20",
            "CREATE TRIGGER note AFTER INSERT ON drafts BEGIN INSERT INTO notes VALUES (new.id); END",
            "INSERT INTO drafts (temp) SELECT value FROM json_each('[10, 30]')",
            "ALTER TABLE drafts DROP COLUMN extra",
            "ALTER TABLE drafts RENAME COLUMN raft_id TO boat",
            "ALTER TABLE notes RENAME TO remarks",
            "INSERT INTO drafts (id) VALUES (9223372036854775806)",
        ] {
            write(node, sql, &[]).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
        }
        assert_eq!(write(node, "UPDATE drafts SET boat = ?", &[json!("raft")]).await, Ok(3));
        assert_eq!(rows(node, "SELECT * FROM warm").await, [[30]]);
        assert_eq!(rows(node, "SELECT count(*) FROM remarks").await, [[3]]);
    });
}

/// The connection that writes has replaced some functions, so it accepts other schemas than a new one.
#[test]
fn no_function_in_a_schema_keeps_the_database_from_opening() {
    with_a_node(async |node| {
        let plain = rusqlite::Connection::open_in_memory().unwrap();
        let mut list = plain.prepare("SELECT DISTINCT name, abs(narg) FROM pragma_function_list").unwrap();
        let functions =
            list.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get::<_, u8>(1)?))).unwrap();
        let mut created = 0;
        for (name, arguments) in functions.map(Result::unwrap) {
            let call = format!("\"{name}\"({})", vec!["a"; arguments.into()].join(", "));
            for column in [format!("CHECK ({call})"), format!("AS ({call})")] {
                if write(node, &format!("CREATE TABLE c (a, b {column})"), &[]).await.is_ok() {
                    let reader = node.read(Database::reader).await.unwrap();
                    assert!(reader.is_ok(), "{column}: {reader:?}");
                    assert_eq!(write(node, "DROP TABLE c", &[]).await, Ok(0));
                    created += 1;
                }
            }
        }
        assert!(created > 100, "{created}");
    });
}

#[test]
fn a_query_can_only_read_this_database() {
    with_a_node(async |node| {
        assert_eq!(write(node, "CREATE TABLE t (a)", &[]).await, Ok(0));
        let directory = tempfile::tempdir().unwrap();
        let other = directory.path().join("other.sqlite");
        rusqlite::Connection::open(&other).unwrap().execute_batch("CREATE TABLE secret (a)").unwrap();
        for sql in [
            "PRAGMA hard_heap_limit = 1000",
            "PRAGMA Soft_Heap_Limit = 1000",
            "SELECT 1; PRAGMA hard_heap_limit = 1000",
            "SELECT * FROM pragma_database_list",
            "PRAGMA wal_checkpoint",
            &format!("ATTACH '{}' AS other", other.display()),
            "CREATE TEMP TABLE x (a)",
            "INSERT INTO t VALUES (1)",
            "COMMIT",
        ] {
            let error = query(node, sql).await.expect_err(sql);
            assert!(error.contains("not authorized"), "{sql}: {error}");
        }
        assert_eq!(rows(node, "SELECT name FROM pragma_table_info('t')").await, [["a"]]);
        assert_eq!(rows(node, "SELECT sum(value) FROM json_each('[1, 2]')").await, [[3]]);
        assert_eq!(rows(node, "SELECT date('2020-01-31', '+1 day')").await, [["2020-02-01"]]);
    });
}

#[test]
fn an_endless_or_huge_query_fails() {
    with_a_node(async |node| {
        let numbers = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n)";
        assert_eq!(rows(node, &format!("{numbers} SELECT x FROM n LIMIT 2")).await, [[1], [2]]);
        for (sql, expected) in [
            (format!("{numbers} SELECT hex(zeroblob(500000)) FROM n"), "select less"),
            ("SELECT zeroblob(3000000)".to_owned(), "select less"),
            (format!("{numbers} SELECT count(*) FROM n"), "interrupted"),
        ] {
            let error = query(node, &sql).await.map(|rows| rows.len()).expect_err(&sql);
            assert!(error.contains(expected), "{sql}: {error}");
        }
    });
}
