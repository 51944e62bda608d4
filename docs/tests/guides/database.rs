//! A state machine that stores its state in a database, and a test that restarts its node.

use std::{
    io::{self, BufRead, BufReader},
    path::Path,
};

use raft_actor::{Batch, BatchStateMachine, SnapshotView, StateMachineError, state_machine::Records};
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};

// ANCHOR: machine
const STOCK: TableDefinition<&str, i64> = TableDefinition::new("stock");
const RAFT: TableDefinition<&[u8], &[u8]> = TableDefinition::new("raft");

/// How many pieces of each item are in stock.
pub struct Stock(Database);

/// Adds pieces of an item, or removes them if the number is negative.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Change {
    pub item: String,
    pub by: i64,
}

impl Stock {
    pub fn open(path: &Path) -> Result<Stock, redb::Error> {
        let stock = Stock(Database::create(path)?);
        let write = stock.begin_flushed()?;
        write.open_table(STOCK)?;
        write.open_table(RAFT)?;
        write.commit()?;
        Ok(stock)
    }

    /// Begins a transaction that is flushed when it commits.
    fn begin_flushed(&self) -> Result<WriteTransaction, redb::Error> {
        let mut write = self.0.begin_write()?;
        // After a crash, redb would otherwise read the whole database before it opens it.
        write.set_quick_repair(true);
        Ok(write)
    }

    pub fn count(&self, item: &str) -> Result<i64, redb::Error> {
        let stock = self.0.begin_read()?.open_table(STOCK)?;
        Ok(stock.get(item)?.map_or(0, |count| count.value()))
    }
}

impl BatchStateMachine for Stock {
    type Command = Change;
    type Output = Result<i64, String>;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Stock>) -> Result<(), StateMachineError> {
        let mut write = self.0.begin_write()?;
        write.set_durability(Durability::None)?;
        {
            let mut stock = write.open_table(STOCK)?;
            while let Some((_, Change { item, by })) = batch.next()? {
                let count = stock.get(&*item)?.map_or(0, |count| count.value());
                let left = count.saturating_add(by);
                if left >= 0 {
                    stock.insert(&*item, left)?;
                }
                batch.reply(if left >= 0 { Ok(left) } else { Err(format!("only {count} left")) });
            }
            let mut raft = write.open_table(RAFT)?;
            for (key, value) in batch.records() {
                match value {
                    Some(value) => raft.insert(&*key, &*value)?,
                    None => raft.remove(&*key)?,
                };
            }
        }
        Ok(write.commit()?)
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        let mut records = Records::new();
        for row in self.0.begin_read()?.open_table(RAFT)?.iter()? {
            let (key, value) = row?;
            records.insert(key.value().to_vec(), value.value().to_vec());
        }
        Ok(Some(records))
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        // This transaction is flushed, and so are all earlier ones.
        Ok(self.begin_flushed()?.commit()?)
    }
    // ANCHOR_END: machine

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        let stock = self.0.begin_read()?.open_table(STOCK)?;
        Ok(Some(Box::new(move |writer| {
            for row in stock.iter().map_err(io::Error::other)? {
                let (item, count) = row.map_err(io::Error::other)?;
                writeln!(writer, "{}", serde_json::to_string(&(item.value(), count.value()))?)?;
            }
            Ok(())
        })))
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let write = self.begin_flushed()?;
        write.delete_table(STOCK)?;
        write.delete_table(RAFT)?;
        {
            let mut stock = write.open_table(STOCK)?;
            for line in BufReader::new(reader).lines() {
                let (item, count): (String, i64) = serde_json::from_str(&line?)?;
                stock.insert(&*item, count)?;
            }
            let mut raft = write.open_table(RAFT)?;
            for (key, value) in records {
                raft.insert(&**key, &**value)?;
            }
        }
        Ok(write.commit()?)
    }
    // ANCHOR: machine
}
// ANCHOR_END: machine

use raft_actor::{ClusterId, Node, NodeId};
use raft_net_http::HttpTransport;
use raft_storage_file::{FileLog, FileSnapshots, Identity};

async fn start(directory: &Path) -> Result<Node<Stock>, Box<dyn std::error::Error>> {
    std::fs::create_dir_all(directory)?;
    let (cluster_id, node_id) = (ClusterId(1), NodeId(1));
    let identity = Identity { cluster_id, node_id };
    let node = Node::builder(node_id, Stock::open(&directory.join("stock.redb"))?)
        .members([(node_id, "127.0.0.1:7001")])
        .storage(FileLog::open(directory.join("log"), identity)?)
        .snapshots(FileSnapshots::open(directory.join("snapshots"), identity)?)
        .transport(HttpTransport::new(cluster_id, node_id))
        .start()
        .await?;
    Ok(node)
}

#[actix_web::test]
async fn a_restart_does_not_apply_changes_again() {
    let directory = tempfile::tempdir().unwrap();
    for total in [10, 20, 30] {
        let node = start(directory.path()).await.unwrap();
        let change = Change { item: "apple".into(), by: 10 };
        assert_eq!(node.write(change).await.unwrap(), Ok(total));
        assert_eq!(node.read(|stock| stock.count("apple")).await.unwrap().unwrap(), total);
        node.shutdown().await;
    }
}

use raft_actor::Consistency;

#[actix_web::test]
async fn a_backup_restores_the_database() {
    let directory = tempfile::tempdir().unwrap();
    let [old, new, file] = ["old", "new", "backup"].map(|name| directory.path().join(name));
    let node = start(&old).await.unwrap();
    let change = |by| Change { item: "apple".into(), by };
    assert_eq!(node.write(change(10)).await.unwrap(), Ok(10));
    let backup = node.backup(Consistency::Linearizable).await.unwrap();
    backup.write_to(ClusterId(1), &mut std::fs::File::create(&file).unwrap()).unwrap();
    assert_eq!(node.write(change(10)).await.unwrap(), Ok(20));
    node.shutdown().await;
    for total in [11, 12] {
        std::fs::create_dir_all(&new).unwrap();
        let identity = Identity { cluster_id: ClusterId(2), node_id: NodeId(1) };
        let node = Node::builder(NodeId(1), Stock::open(&new.join("stock.redb")).unwrap())
            .members([(NodeId(1), "127.0.0.1:7001")])
            .restore(&file)
            .storage(FileLog::open(new.join("log"), identity).unwrap())
            .snapshots(FileSnapshots::open(new.join("snapshots"), identity).unwrap())
            .transport(HttpTransport::new(ClusterId(2), NodeId(1)))
            .start()
            .await
            .unwrap();
        assert_eq!(node.write(change(1)).await.unwrap(), Ok(total));
        node.shutdown().await;
    }
}

#[cfg(test)]
mod power_failure {
    use std::sync::{Arc, Mutex};

    use raft_actor::{Config, NodeId};
    use raft_actor_testkit::{Cluster, SimRuntime};
    use redb::{BackendError, Database, StorageBackend, backends::InMemoryBackend};

    use super::{Change, Stock};

    type Flushed = Arc<Mutex<Vec<u8>>>;

    /// A file that keeps a copy of its content at the last fsync.
    #[derive(Debug)]
    struct File {
        written: InMemoryBackend,
        flushed: Flushed,
    }

    impl StorageBackend for File {
        fn len(&self) -> Result<u64, BackendError> {
            self.written.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            self.written.read(offset, out)
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            self.written.set_len(len)
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            self.written.write(offset, data)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            let mut flushed = self.flushed.lock().unwrap();
            *flushed = vec![0; self.len()? as usize];
            self.read(0, &mut flushed)
        }
    }

    /// Opens a copy of what a power failure would leave of a database.
    fn open_copy(flushed: &Flushed) -> (Stock, Flushed) {
        let (content, written) = (flushed.lock().unwrap().clone(), InMemoryBackend::new());
        written.set_len(content.len() as u64).unwrap();
        written.write(0, &content).unwrap();
        let flushed = Arc::new(Mutex::new(content));
        let file = File { written, flushed: flushed.clone() };
        (Stock(Database::builder().create_with_backend(file).unwrap()), flushed)
    }

    #[test]
    fn only_commits_that_are_still_in_the_log_are_lost() {
        let empty = tempfile::NamedTempFile::new().unwrap();
        drop(Stock::open(empty.path()).unwrap());
        let (mut stock, mut flushed) = open_copy(&Arc::new(Mutex::new(std::fs::read(&empty).unwrap())));
        let (simulator, id, mut config) = (SimRuntime::new(1), NodeId(1), Config::default());
        config.trailing_entries = 0;
        let (next, opened) = std::sync::mpsc::channel();
        let opened = Mutex::new(opened);
        let open = move || opened.lock().unwrap().try_recv().unwrap();
        simulator.run_until(async {
            let mut cluster = Cluster::<Stock>::new(Arc::new(simulator.node("network")), 1, config, open);
            for total in [0, 11, 22] {
                let machine = simulator.node("machine");
                next.send(stock).unwrap();
                cluster.start_node(id, Arc::new(machine.clone())).await.unwrap();
                let node = cluster.node(cluster.leader().await);
                let add = async |by| node.write(Change { item: "apple".into(), by }).await.unwrap();
                assert_eq!(add(10).await, Ok(total + 10), "the log has restored the lost commit");
                node.snapshot().await.unwrap();
                assert_eq!(add(1).await, Ok(total + 11));
                // Copy before the crash, because redb flushes a database when it is dropped.
                (stock, flushed) = open_copy(&flushed);
                machine.crash();
                cluster.forget_node(id);
                let left = stock.count("apple").unwrap();
                assert_eq!(left, total + 10, "exactly the commits before `sync` survive");
            }
        });
    }
}
