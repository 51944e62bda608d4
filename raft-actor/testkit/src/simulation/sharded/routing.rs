//! Checks that requests keep their meaning and their routing key, in every release.

use std::{collections::BTreeSet, fmt::Debug};

use super::releases::{ShardedWorkload, convert_command, convert_query, is_current, name_of, version_of};
use crate::{
    invariants::{Violation, ensure},
    simulation::{Command, ENCODABLE, Operation, ROUTING},
};
use raft_actor::{BatchStateMachine, Queries, Sharded, shards::shard_of};

pub(super) type Key = Option<Vec<u8>>;

pub(super) fn command_key<S: Sharded>(command: &S::Command) -> Key {
    S::command_key(command).map(|key| key.as_ref().to_vec())
}

pub(super) fn query_key<S: Sharded>(query: &S::Query) -> Key {
    S::query_key(query).map(|key| key.as_ref().to_vec())
}

/// Checks that the release `S` reads an operation as the client means it.
pub(super) fn check_operation<W: ShardedWorkload, S: Sharded>(
    operation: &Operation<Command<W>, W::Query>,
) -> Result<(), Violation> {
    let release: &str = name_of::<W, S>();
    match operation {
        Operation::Write(command) if W::Current::since(command) <= version_of::<S>() => {
            let unreadable = |what: String| Violation { invariant: ENCODABLE, what };
            let advice: &str = match is_current::<W, S>() {
                true => "`decode_command` must read what `encode_command` writes",
                false => "a command with a new format needs a higher `since`",
            };
            let theirs: S::Command = convert_command::<W::Current, S>(command).map_err(|error| {
                unreadable(format!("{release} can't decode {command:?}: {error}; {advice}"))
            })?;
            convert_command::<S, W::Current>(&theirs).map_err(|error| {
                unreadable(format!(
                    "the current release can't decode {command:?} in a log of {release}: {error}"
                ))
            })?;
            check_keys(command, &command_key::<W::Current>(command), release, &command_key::<S>(&theirs))
        }
        Operation::Write(_) => Ok(()),
        // A node rejects a query that its release does not know.
        Operation::Read(query) => convert_query::<W::Current, S>(query).map_or(Ok(()), |theirs| {
            check_keys(query, &query_key::<W::Current>(query), release, &query_key::<S>(&theirs))
        }),
    }
}

fn check_keys(request: &dyn Debug, sent: &Key, release: &str, read: &Key) -> Result<(), Violation> {
    ensure(sent == read, ROUTING, || {
        format!(
            "{request:?} has the routing key {} in the client, but {} on a node with {release}; a routing \
             key must never change",
            show(sent),
            show(read)
        )
    })
}

/// Checks that a query does not miss its data in another shard.
///
/// An answer may also describe a whole shard. So this fails only if no command has the routing key of the
/// query, its own shard has data but answers like an empty one, and exactly one other shard answers
/// otherwise. `shards` contains the state of each shard, and the routing keys of its commands.
pub(super) fn check_query<W: ShardedWorkload>(
    query: &W::Query,
    shards: &[(&W::Current, BTreeSet<Key>)],
) -> Result<(), Violation> {
    let key: Key = query_key::<W::Current>(query);
    let Some(own) = key.as_ref().map(|key| shard_of(key, shards.len() as u32).0 as usize) else {
        return Ok(());
    };
    if shards[own].1.is_empty() || shards[own].1.contains(&key) {
        return Ok(());
    }
    let empty: W::Answer = W::Current::default().answer(query.clone());
    let answers = shards.iter().map(|(state, _)| state.answer(query.clone())).enumerate();
    match &answers.filter(|(_, answer)| *answer != empty).collect::<Vec<_>>()[..] {
        [(other, answer)] if *other != own => Err(Violation {
            invariant: ROUTING,
            what: format!(
                "the query {query:?} has the routing key {}, so shard {own} answers {empty:?}, but shard \
                 {other} has {answer:?}; `query_key` must return the key of the commands that write this \
                 data",
                show(&key)
            ),
        }),
        _ => Ok(()),
    }
}

fn show(key: &Key) -> String {
    key.as_ref().map_or("None".to_owned(), |key| format!("\"{}\"", key.escape_ascii()))
}
