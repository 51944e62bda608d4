//! This version writes the bytes that the second release wrote. `programs.rs` checks this for snapshots.

use example_app::store::{AlarmKind, SortOrder, Store, StoreError};
use raft_actor::{
    BatchStateMachine, GroupId, LogIndex, NodeId, Sessions, ShardId,
    backup::BackupReader,
    entry::Payload,
    internal::backup::{Totals, encode_chunk_header},
    membership::MemberRole,
    sessions::{SessionCommand, SessionOutput},
    shards::MapChange,
    state_machine::Records,
    storage::LogStorage,
};

use super::{
    Files,
    database::Database,
    fixture,
    machines::{disk_with, simulate},
};

fn check_commands<S: BatchStateMachine>(name: &str, directory: &str) {
    let entries = simulate(1, async |machines| {
        let mut log = machines.log(1, &disk_with(&fixture(name), &[directory])).unwrap();
        let last = log.recover().await.unwrap().last();
        log.read(LogIndex(1), last.index, u64::MAX).await.unwrap()
    });
    assert!(entries.len() > 8);
    for entry in entries.iter() {
        if let Payload::Command(bytes) = &entry.payload {
            assert_eq!(S::encode_command(&S::decode_command(bytes).unwrap()).unwrap(), bytes);
        }
    }
}

#[test]
fn commands_have_the_released_bytes() {
    check_commands::<Sessions<Store>>("second-store", "/data/");
    check_commands::<Sessions<Database>>("second-database", "/1/");
}

#[test]
fn a_backup_has_the_released_bytes() {
    let released = &fixture("second-store")["/backup"];
    let (mut reader, mut state) = (BackupReader::new(&released[..]).unwrap(), Vec::new());
    std::io::copy(&mut reader, &mut state).unwrap();
    let (id, mut totals) = (reader.header().snapshot.id, Totals::default());
    let (chunk, checksum) = encode_chunk_header(id, 0, &state);
    totals.add(state.len(), checksum);
    let header = reader.header().encode().unwrap();
    assert_eq!(&[&header[..], &chunk, &state, &totals.footer().encode(id)].concat(), released);
}

#[test]
fn variants_that_no_fixture_contains_keep_their_numbers() {
    use StoreError::*;
    let errors = [
        [EmptyKey, ValueProvided, LeaseProvided, KeyNotFound, LeaseNotFound],
        [LeaseExists, TtlTooLarge, DuplicateKey, TooManyOperations, FutureRevision],
        [Compacted, TooManyKeys, AnswerTooLarge, NoSpace, Corrupt],
    ];
    assert_eq!(postcard::to_vec(&errors).unwrap(), Vec::from_iter(0..15));
    let alarms = [AlarmKind::None, AlarmKind::NoSpace, AlarmKind::Corrupt];
    let orders = [SortOrder::None, SortOrder::Ascend, SortOrder::Descend];
    assert_eq!(postcard::to_vec(&(alarms, orders)).unwrap(), [0, 1, 2, 0, 1, 2]);
    let roles = [MemberRole::Voter, MemberRole::Learner, MemberRole::Leaving];
    assert_eq!(postcard::to_vec(&roles).unwrap(), [0, 1, 2]);
    let (group, members) = (GroupId(7), [NodeId(8)].into());
    let changes = [
        MapChange::Join { group, members },
        MapChange::Leave { group },
        MapChange::Move { shard: ShardId(9), to: group },
        MapChange::Balance,
    ];
    assert_eq!(postcard::to_vec(&changes).unwrap(), [0, 7, 1, 8, 1, 7, 2, 9, 7, 3]);
}

type Retries = Vec<(SessionCommand<u64>, SessionOutput<u64>)>;

pub(super) fn released_database(files: &Files) -> (Database, Retries) {
    let (sum, records, retries): (_, Vec<_>, _) = serde_json::from_slice(&files["/expected.json"]).unwrap();
    (Database(sum, Records::from_iter(records)), retries)
}

#[test]
fn a_database_opens_and_an_empty_one_receives_the_released_records() {
    let files = fixture("second-database");
    let (released, retries) = released_database(&files);
    for database in [released.clone(), Database::default()] {
        simulate(1, async |machines| {
            let node =
                machines.start(1, &disk_with(&files, &["/1/"]), Sessions::new(database)).await.unwrap();
            machines.settle().await;
            let mut records = node.read(|state| state.machine().1.clone()).await.unwrap();
            // The position has advanced by one term and one entry.
            records.get_mut(&b"position"[..]).unwrap()[1..3].iter_mut().for_each(|number| *number -= 1);
            assert_eq!(records, released.1);
            for (write, output) in &retries {
                assert_eq!(&node.write(write.clone()).await.unwrap(), output);
            }
            assert_eq!(node.read(|state| state.machine().0).await.unwrap(), 1040);
        });
    }
}
