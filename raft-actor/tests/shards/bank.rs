//! The book's recipe for a transfer between shards. Accounts can be overdrawn, so all balances add up to 0.

#![allow(unreachable_pub, reason = "the book shows these types as part of a library")]

use std::collections::BTreeMap;

use raft_actor::{
    FeedEvent, NamedOutbox, Outbox, Position, Queries, SerdeMachine, ShardId, Sharded, ShardedNode,
    StateMachine, outbox,
};
use serde::{Deserialize, Serialize};

// ANCHOR: machine
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Bank {
    balances: BTreeMap<String, i64>,
    credits: Outbox<(String, u32)>,
    /// The number of the last event from each shard.
    received: BTreeMap<Option<ShardId>, u64>,
}

/// The routing key of both commands is `account`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Transfer { account: String, to: String, amount: u32 },
    Credit { account: String, amount: u32, shard: Option<ShardId>, number: u64 },
}

impl StateMachine for Bank {
    type Command = Command;
    type Output = Result<(), String>;
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("credits" => credits)];

    fn apply(&mut self, at: Position, command: Command) -> Result<(), String> {
        match command {
            Command::Transfer { account, to, amount } => {
                self.credits.push(at, (to, amount)).map_err(|full| full.to_string())?;
                *self.balances.entry(account).or_default() -= i64::from(amount);
            }
            Command::Credit { account, amount, shard, number } => {
                if self.received.get(&shard) < Some(&number) {
                    self.received.insert(shard, number);
                    *self.balances.entry(account).or_default() += i64::from(amount);
                }
            }
        }
        Ok(())
    }

    /// The only error is a full outbox, so a retry with the same key should try again.
    fn is_retryable(output: &Result<(), String>) -> bool {
        output.is_err()
    }
}
// ANCHOR_END: machine

impl Queries for Bank {
    type Query = ();
    /// The sum of the balances.
    type Answer = i64;

    fn answer(&self, (): ()) -> i64 {
        self.balances.values().sum()
    }
}

impl Sharded for Bank {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        let (Command::Transfer { account, .. } | Command::Credit { account, .. }) = command;
        Some(account)
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        None::<&str>
    }
}

pub type BankNode = ShardedNode<SerdeMachine<Bank>>;

pub fn deliver(raft: &BankNode) {
    // ANCHOR: deliver
    let receiver = raft.clone();
    raft.deliver_outbox("credits", move |FeedEvent { shard, number, value: (account, amount), .. }| {
        let receiver = receiver.clone();
        async move { Ok(receiver.write(Command::Credit { account, amount, shard, number }).await??) }
    });
    // ANCHOR_END: deliver
}
