//! Conversions between all forms, and what they refuse.

use std::fs;

use raft_service::{
    Conversion, Outbox, Position, ShardedService, StateMachine, StateMachineError,
    raft_actor::{error::SessionError, sessions::SessionOutput},
    shard_of, store,
};
use serde::{Deserialize, Serialize};

use super::{house::*, *};

/// Saves two lots, a named session, and with `waits` an undelivered event.
async fn old_backup(folder: &Folder, waits: bool) -> String {
    let old = folder.start(house::<Price>(), "old", &[]).await;
    for command in [open("vase", LONG), open("clock", LONG), bid("vase", "a", 1)] {
        old.write(command).await.unwrap();
    }
    write_as(&old, 1, bid("vase", "b", 2)).await;
    old.write(Command::Delivered(if waits { 0 } else { u64::MAX })).await.unwrap();
    let backup = folder.save(&old, "old.backup").await;
    old.node().shutdown().await;
    backup
}

// ANCHOR: to_shards
fn move_to_shards(old: &str, new: &str) -> Result<(), StateMachineError> {
    let (house, conversion) = Conversion::from_memory(old, House::<Price>::default())?;
    let mut shards = vec![House::default(); 16];
    for (name, lot) in house.lots {
        shards[shard_of(name.as_bytes(), 16).0 as usize].lots.insert(name, lot);
    }
    conversion.without_sessions().into_shards(new, shards)
}
// ANCHOR_END: to_shards

#[tokio::test(flavor = "multi_thread")]
async fn one_group_becomes_shards_which_keep_their_sessions_and_events_and_merge_again() {
    let folder = Folder::new();
    let (old, new) = (old_backup(&folder, false).await, folder.path("new.backup"));
    let (house, conversion) = Conversion::from_memory(&old, House::<Price>::default()).unwrap();
    assert_refused(conversion.into_shards(&new, vec![house.clone()]), &["1 sessions", "`without_sessions`"]);
    move_to_shards(&old, &new).unwrap();

    let flags = [("restore", &*new), ("cluster_id", "2")];
    let raft = folder.start_sharded(ShardedService::<House<Price>>::builder(), "shards", &flags).await;
    while raft.node().map().await.unwrap().shards.iter().any(|it| it.awaits_backup) {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    assert_eq!(raft.write(bid("vase", "c", 3)).await.unwrap(), Some("b".to_owned()));
    raft.node().write_to(shard_of(b"vase", 16), open_named(1)).await.unwrap();
    let sharded = folder.save_shards(&raft, "sharded.backup").await;
    raft.groups().shutdown().await;

    let (shards, conversion) = Conversion::from_shards::<House<Price>>(&sharded).unwrap();
    let own = shard_of(b"vase", 16).0 as usize;
    assert!(shards[own].effects.feed().last_number() > house.effects.feed().last_number());
    assert!(conversion.time_of_shard(own).unwrap().0 + LONG >= house.lots["vase"].closes.unwrap().0);
    conversion.into_shards(folder.path("same.backup"), shards.clone()).unwrap();
    let export =
        ShardedService::<House<Price>>::builder().run(&["export", &folder.path("same.backup")]).unwrap();
    assert!(export.contains(r#""name":"office""#) && export.contains("effects.feed.events"), "{export}");

    let merged = House { lots: shards.into_iter().flat_map(|it| it.lots).collect(), ..House::default() };
    let conversion = Conversion::from_shards::<House<Price>>(&sharded).unwrap().1.without_sessions();
    assert_refused(
        conversion.into_memory(folder.path("merged"), merged),
        &[&format!("the key {own}-"), "drain"],
    );
}

#[tokio::test]
async fn a_conversion_loses_no_waiting_event_and_repeats_no_key() {
    let folder = Folder::new();
    let (old, new) = (old_backup(&folder, true).await, folder.path("new.backup"));
    let (input, read) =
        (fs::read(&old).unwrap(), || Conversion::from_memory(&old, House::<Price>::default()).unwrap());
    assert_refused(move_to_shards(&old, &new), &["waits for its delivery"]);
    assert_refused(read().1.into_store::<Disk>(&new, |_, _| Ok(())), &["waits for its delivery"]);
    assert_refused(read().1.into_store::<Disk>(&new, |_, _| Err("my mistake".into())), &["my mistake"]);
    let (house, conversion) = read();
    assert_refused(conversion.into_memory(&new, House { effects: Outbox::default(), ..house }), &["waits"]);
    let (mut house, conversion) = read();
    house.effects.push(Position::default(), Effect::Erased).unwrap();
    assert_refused(conversion.into_memory(&new, house), &["may have used", "`Conversion::at`"]);
    assert_refused(read().1.into_memory(&old, read().0), &["is not a new file"]);
    assert_refused(read().1.into_shards::<House<Price>>(&new, Vec::new()), &["from 1 to 4096"]);
    assert_refused(Conversion::from_memory(&old, House::<u64>::default()), &["needs version 2"]);
    assert_refused(Conversion::from_store::<Disk>(&old), &["one state in memory, not a store"]);
    assert!(!Path::new(&new).exists() && fs::read(&old).unwrap() == input);

    let (mut house, conversion) = read();
    house.effects.push(conversion.at(), Effect::Erased).unwrap();
    conversion.into_memory(&new, house).unwrap();
}

/// Has other types for its events and its outputs.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Tally {
    effects: Outbox<String>,
}

impl StateMachine for Tally {
    type Command = ();
    type Output = u64;

    fn apply(&mut self, _: Position, (): ()) -> u64 {
        1
    }

    fn outbox_view(&self) -> Option<raft_service::FeedView<'_>> {
        Some(self.effects.view())
    }
}

#[tokio::test]
async fn a_state_moves_through_the_store_to_a_new_type() {
    let folder = Folder::new();
    let (old, stored, new) = (old_backup(&folder, true).await, folder.path("stored"), folder.path("new"));
    let (house, conversion) = Conversion::from_memory(&old, House::<Price>::default()).unwrap();
    let fill = |tables: &mut store::Transaction, _| {
        tables.insert_feed(CHANGES, &house.changes)?;
        Ok(tables.insert_outbox(EFFECTS, &house.effects)?)
    };
    conversion.into_store::<Disk>(&stored, fill).unwrap();
    let read = || {
        let (tables, conversion) = Conversion::from_store::<Disk>(&stored).unwrap();
        assert_eq!(
            (tables.feed(CHANGES).unwrap(), tables.room(EFFECTS).unwrap()),
            (house.changes.clone(), 999)
        );
        (Tally { effects: tables.outbox(EFFECTS).unwrap().map(|it| format!("{it:?}")) }, conversion)
    };
    let (tally, conversion) = read();
    assert_refused(conversion.into_memory(&new, tally), &["output 1 of session", "`without_old_outputs`"]);
    let (tally, conversion) = read();
    conversion.without_old_outputs().into_memory(&new, tally).unwrap();
    let raft = folder.restore(Service::builder(Tally::default()), "new").await;
    assert_eq!(write_as(&raft, 1, ()).await, SessionOutput::Refused(SessionError::AnswerGone));
    assert_eq!(raft.read(|it| it.effects.room()).await.unwrap(), 999);
    raft.node().shutdown().await;
}
