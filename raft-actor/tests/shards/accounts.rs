//! Two releases of a bank, with different types and different encodings of commands and snapshots.
//!
//! The first release uses JSON. The second one reads that too, but writes a binary format for commands with a
//! memo, and for snapshots once its version is in force. From then on, a payment also costs a fee.

use std::{cell::Cell, collections::BTreeMap, io::Read, time::Duration};

use bytes::Bytes;
use raft_actor::{
    ClusterTime, Digest, Position, Queries, Sharded, SnapshotView, StateMachine, StateMachineError,
};
use raft_actor_testkit::{Chance, Operation, Release, Workload};
use serde::{Deserialize, Serialize};

/// A mistake in the second release.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Bug {
    SnapshotOmitsReceipts,
    ApplyUsesGlobalCounter,
    ChangesRoutingKeys,
    QueriesHaveOtherKeys,
    RejectsOldCommands,
    RejectsOldSnapshots,
    WritesNewCommandsEarly,
    WritesNewSnapshotsEarly,
    ChargesFeeEarly,
    ApplyPanics,
    OneQueryPanics,
}

// The simulator runs all nodes on the thread of the test.
thread_local! {
    pub(super) static BUG: Cell<Option<Bug>> = Cell::default();
    static CALLS: Cell<u64> = Cell::default();
}

fn has(bug: Bug) -> bool {
    BUG.get() == Some(bug)
}

/// The number of the receipt, and the new balance.
type Receipt = (u64, u64);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum OldCommand {
    Deposit { account: String, amount: u64 },
    Pay { account: String, amount: u64 },
    Promise { account: String, milliseconds: u64 },
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct OldBank {
    balances: BTreeMap<String, u64>,
    /// When each account receives one coin.
    promises: BTreeMap<String, ClusterTime>,
    receipts: u64,
}

impl StateMachine for OldBank {
    type Command = OldCommand;
    type Output = Receipt;

    fn apply(&mut self, at: Position, command: OldCommand) -> Receipt {
        let (OldCommand::Deposit { account, .. }
        | OldCommand::Pay { account, .. }
        | OldCommand::Promise { account, .. }) = &command;
        let balance = self.balances.entry(account.clone()).or_default();
        match command {
            OldCommand::Deposit { amount, .. } => *balance += amount,
            OldCommand::Pay { amount, .. } => *balance = balance.saturating_sub(amount),
            OldCommand::Promise { account, milliseconds } => {
                self.promises.insert(account, at.time.after(Duration::from_millis(milliseconds)));
            }
        }
        self.receipts += 1;
        (self.receipts, *balance)
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.promises.values().min().copied()
    }

    fn fire(&mut self, at: Position) {
        for (account, _) in self.promises.extract_if(.., |_, due| *due <= at.time) {
            *self.balances.entry(account).or_default() += 1;
        }
    }

    fn encode_command(command: &OldCommand) -> Result<Bytes, StateMachineError> {
        Ok(serde_json::to_vec(command)?.into())
    }

    fn decode_command(bytes: &Bytes) -> Result<OldCommand, StateMachineError> {
        Ok(serde_json::from_slice(bytes)?)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let copy = self.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &copy)?)))
    }

    fn restore(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        *self = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn Read) -> Result<(), StateMachineError> {
        OldBank::default().restore(reader)
    }

    fn digest(&self) -> Option<Digest> {
        Some(Digest::of(self))
    }
}

impl Queries for OldBank {
    type Query = String;
    type Answer = Option<u64>;

    fn answer(&self, account: String) -> Option<u64> {
        self.balances.get(&account).copied()
    }
}

impl Sharded for OldBank {
    fn command_key(command: &OldCommand) -> Option<impl AsRef<[u8]>> {
        let (OldCommand::Deposit { account, .. }
        | OldCommand::Pay { account, .. }
        | OldCommand::Promise { account, .. }) = command;
        Some(account)
    }

    fn query_key(account: &String) -> Option<impl AsRef<[u8]>> {
        Some(account)
    }
}

/// The first byte of the binary formats. JSON never begins with it.
const BINARY: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Action {
    Deposit,
    Pay,
    Promise,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Order {
    action: Action,
    account: String,
    number: u64,
    memo: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    promise: Option<ClusterTime>,
    memo: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Bank {
    accounts: BTreeMap<String, Account>,
    receipts: u64,
    is_binary: bool,
}

impl From<OldBank> for Bank {
    fn from(OldBank { balances, promises, receipts }: OldBank) -> Bank {
        let convert = |(name, balance): (String, u64)| {
            let promise = promises.get(&name).copied();
            (name, Account { balance, promise, memo: None })
        };
        Bank { accounts: balances.into_iter().map(convert).collect(), receipts, is_binary: false }
    }
}

impl From<Bank> for OldBank {
    fn from(Bank { accounts, receipts, .. }: Bank) -> OldBank {
        let promises = accounts.iter().filter_map(|(name, it)| Some((name.clone(), it.promise?))).collect();
        let balances = accounts.into_iter().map(|(name, account)| (name, account.balance)).collect();
        OldBank { balances, promises, receipts }
    }
}

impl StateMachine for Bank {
    type Command = Order;
    type Output = Receipt;

    fn apply(&mut self, at: Position, Order { action, account, number, memo }: Order) -> Receipt {
        self.is_binary = at.version >= 2;
        let fee = u64::from(at.version >= 2 || has(Bug::ChargesFeeEarly));
        let account = self.accounts.entry(account).or_default();
        match action {
            Action::Deposit => account.balance += number,
            Action::Pay => account.balance = account.balance.saturating_sub(number + fee),
            Action::Promise => account.promise = Some(at.time.after(Duration::from_millis(number))),
        }
        account.memo = memo.or(account.memo.take());
        self.receipts += 1;
        assert!(!has(Bug::ApplyPanics), "a bug");
        if has(Bug::ApplyUsesGlobalCounter) && at.version >= 2 {
            account.memo = Some(CALLS.replace(CALLS.get() + 1).to_string());
        }
        (self.receipts, account.balance)
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.accounts.values().filter_map(|account| account.promise).min()
    }

    fn fire(&mut self, at: Position) {
        for account in self.accounts.values_mut() {
            account.balance += u64::from(account.promise.take_if(|due| *due <= at.time).is_some());
        }
    }

    fn raise_counters(&mut self, floor: u64) {
        self.receipts = self.receipts.max(floor);
    }

    fn version(&self) -> u32 {
        2
    }

    fn since(order: &Order) -> u32 {
        if order.memo.is_some() { 2 } else { 1 }
    }

    fn encode_command(order: &Order) -> Result<Bytes, StateMachineError> {
        if order.memo.is_some() || has(Bug::WritesNewCommandsEarly) {
            return Ok(postcard::to_vec(&(BINARY, order))?.into());
        }
        let (account, number) = (order.account.clone(), order.number);
        let json = OldBank::encode_command(&match order.action {
            Action::Deposit => OldCommand::Deposit { account, amount: number },
            Action::Pay => OldCommand::Pay { account, amount: number },
            Action::Promise => OldCommand::Promise { account, milliseconds: number },
        })?;
        Ok(if has(Bug::RejectsOldCommands) { [&json[..], b"\n"].concat().into() } else { json })
    }

    fn decode_command(bytes: &Bytes) -> Result<Order, StateMachineError> {
        if let [BINARY, rest @ ..] = &bytes[..] {
            return Ok(postcard::from_bytes(rest)?);
        }
        if has(Bug::RejectsOldCommands) && !bytes.ends_with(b"\n") {
            return Err("the command is incomplete".into());
        }
        let (action, account, number) = match OldBank::decode_command(bytes)? {
            OldCommand::Deposit { account, amount } => (Action::Deposit, account, amount),
            OldCommand::Pay { account, amount } => (Action::Pay, account, amount),
            OldCommand::Promise { account, milliseconds } => (Action::Promise, account, milliseconds),
        };
        Ok(Order { action, account, number, memo: None })
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let mut copy = self.clone();
        if !self.is_binary && !has(Bug::WritesNewSnapshotsEarly) {
            return OldBank::from(copy).snapshot();
        }
        if has(Bug::SnapshotOmitsReceipts) {
            copy.receipts = 0;
        }
        Some(Box::new(move |writer| writer.write_all(&postcard::to_vec(&(BINARY, copy)).unwrap())))
    }

    fn check_snapshot(reader: &mut dyn Read) -> Result<(), StateMachineError> {
        Bank::default().restore(reader)
    }

    fn restore(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        *self = match &bytes[..] {
            [BINARY, rest @ ..] => postcard::from_bytes(rest)?,
            json => serde_json::from_slice::<OldBank>(json)?.into(),
        };
        let is_rejected = has(Bug::RejectsOldSnapshots) && !self.is_binary && self.receipts > 0;
        if is_rejected { Err("unknown format".into()) } else { Ok(()) }
    }

    fn digest(&self) -> Option<Digest> {
        Some(Digest::of(self))
    }
}

impl Queries for Bank {
    type Query = String;
    type Answer = Option<u64>;

    fn answer(&self, account: String) -> Option<u64> {
        assert!(!has(Bug::OneQueryPanics) || CALLS.replace(1) > 0, "a bug");
        self.accounts.get(&account).map(|account| account.balance)
    }
}

impl Sharded for Bank {
    fn command_key(Order { account, .. }: &Order) -> Option<impl AsRef<[u8]>> {
        Some(if has(Bug::ChangesRoutingKeys) { account.to_uppercase() } else { account.clone() })
    }

    fn query_key(account: &String) -> Option<impl AsRef<[u8]>> {
        let is_changed = has(Bug::ChangesRoutingKeys) || has(Bug::QueriesHaveOtherKeys);
        Some(if is_changed { account.to_uppercase() } else { account.clone() })
    }
}

pub(super) struct Customers {
    pub(super) upgrades: bool,
}

impl Workload for Customers {
    type Machine = Release<OldBank, Bank>;
    type Query = String;
    type Answer = Option<u64>;

    fn previous_machine(&self) -> Option<Self::Machine> {
        self.upgrades.then(|| Release::Previous(OldBank::default()))
    }

    fn machine(&self) -> Self::Machine {
        Release::Current(Bank::default())
    }

    fn next(&self, client: u64, number: u64, chance: &mut Chance) -> Operation<Order, String> {
        let account = format!("account{}", chance.below(16));
        let action = *chance.pick(&[Action::Deposit, Action::Deposit, Action::Pay, Action::Promise]);
        let memo = chance.once_in(4).then(|| format!("{client}/{number}"));
        match chance.once_in(3) {
            true => Operation::Read(account),
            false => Operation::Write(Order { action, account, number: chance.below(900), memo }),
        }
    }

    fn read(machine: &Self::Machine, account: &String) -> Option<u64> {
        match machine {
            Release::Previous(bank) => bank.answer(account.clone()),
            Release::Current(bank) => bank.answer(account.clone()),
        }
    }
}
