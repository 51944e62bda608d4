//! Applies a stored log without a node, with the same code as the applier.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;

use super::{
    AnyMachine,
    read_back::with_read_back,
    results::Results,
    skips::Skips,
    turn::{Mode, Turn},
    watchdog::ProgressFlag,
};
use crate::{
    codec::guard::guarded,
    model::{
        entry::{Entry, Payload, SnapshotMeta, SnapshotView},
        error::{panic_message, wording::PANICKED},
        executed::{Executed, Work, is_switched},
        membership::{Membership, decision::Verdict},
        receipt::{Recorder, results_in},
        types::{LogId, LogIndex, Term},
    },
    state::state_machine::{
        Backend, Encoding, Position, Records, StateMachineError,
        execution::{Executor, Rehearsed, Rerun},
        position_in, position_record, take_failed_outside,
    },
};

/// A state machine, and the entries that its state contains.
pub struct Replayer {
    machine: Box<dyn AnyMachine>,
    contained: SnapshotMeta,
    skips: Skips,
    results: Results,
    receipts: Receipts,
    executes: bool,
    /// See [`Replayer::run_again`].
    runs_again: bool,
    has_begun_rehearsal: bool,
}

/// What the log says about the first application of its entries.
#[derive(Default)]
struct Receipts {
    recorders: BTreeMap<Term, Recorder>,
    /// The last entry that was searched for receipts.
    searched: LogId,
    /// The last entry with a recorded result.
    covered: LogIndex,
    /// The index of each decision to skip a command, and that of the command.
    skips: BTreeMap<LogIndex, LogIndex>,
    /// The executables that have led the terms of the applied commands.
    builds: BTreeSet<u32>,
    has_unrecorded: bool,
}

/// A command of the application that a [`Replayer`] has applied.
pub struct Replayed<'a> {
    /// Its entry.
    pub id: LogId,
    /// The encoded command.
    pub command: &'a [u8],
    /// The output of the whole state machine, in MessagePack. `None` if the cluster has skipped the command.
    pub output: Option<Result<Bytes, StateMachineError>>,
    /// After the switch, the bytes of the [`Executed`] entry, which replace `output`. A tick has no command.
    pub executed: Option<Bytes>,
    /// See [`Replayer::run_again`].
    pub rehearsed: Option<Rehearsed>,
}

/// Returns the work of a tick that has run the application's code.
fn own_work(entry: Executed<'_>) -> Option<Rerun<'_>> {
    match entry.work {
        Work::Fire => Some(Rerun::Fire),
        Work::DueKey => Some(Rerun::DueKey(entry.output)),
        _ => None,
    }
}

/// Why a [`Replayer`] can't continue.
pub struct ReplayFailure<'a> {
    /// The entry.
    pub id: LogId,
    /// The encoded command, if it is the cause.
    pub command: Option<&'a [u8]>,
    /// What has happened.
    pub reason: String,
    /// Whether another build has recorded another result.
    pub differs: bool,
}

impl Replayer {
    pub(crate) fn new(mut machine: Box<dyn AnyMachine>) -> Result<Replayer, StateMachineError> {
        let contained = position_in(&machine.load_records()?.unwrap_or_default())?;
        let skips = Skips::new(machine.machine_type(), &contained.membership);
        let results = Results::new(machine.machine_type().recorder());
        Ok(Replayer {
            executes: machine.executes(),
            runs_again: false,
            has_begun_rehearsal: false,
            machine,
            contained,
            skips,
            results,
            receipts: Receipts::default(),
        })
    }

    /// Describes the state, like a snapshot.
    pub fn contained(&self) -> &SnapshotMeta {
        &self.contained
    }

    /// Replaces the state with a snapshot.
    pub fn restore(&mut self, snapshot: &SnapshotMeta, reader: &mut dyn io::Read) -> Result<(), String> {
        guarded(|| self.machine.restore(&Records::from([position_record(snapshot)]), reader))?;
        // The last checksum comes after the state.
        io::copy(reader, &mut io::sink()).map_err(|error| error.to_string())?;
        self.skips = Skips::new(self.machine.machine_type(), &snapshot.membership);
        (self.contained, self.has_begun_rehearsal) = (snapshot.clone(), false);
        Ok(())
    }

    /// Skips the command that a later membership in the log has decided to skip.
    pub fn follow(&mut self, membership: &Membership) {
        if let Some(decision) = membership.decision().filter(|it| it.verdict == Verdict::Skipped) {
            self.receipts.skips.insert(decision.at, decision.subject());
            self.skips.add(decision);
        }
    }

    /// Makes an entry fail if another build has recorded another result for it.
    pub fn check_results(&mut self) {
        self.results.halts = true;
    }

    /// Makes this build run the commands of executed entries, in its own version. The state still gets the
    /// logged rows.
    pub fn run_again(&mut self) {
        self.runs_again = true;
    }

    /// Notes the receipts among the next entries, or among those that follow the searched ones.
    pub fn look_ahead(&mut self, entries: &[Entry]) {
        let Some(own) = self.machine.machine_type().recorder() else { return };
        let receipts: &mut Receipts = &mut self.receipts;
        receipts
            .recorders
            .extend(self.contained.membership.announcement().map(|it| (it.id.term, it.recorder)));
        for (entry, recorder) in entries.iter().filter_map(|it| Some((it, Recorder::of(it)?))) {
            receipts.recorders.insert(entry.id.term, recorder);
            // If an operator skips an applied command, the nodes apply the later ones again without it.
            let skipped = receipts.skips.range(entry.id.index..).map(|(_, command)| *command).min();
            for (index, hash) in results_in(entry) {
                receipts.covered = receipts.covered.max(index);
                if skipped.is_none_or(|it| index <= it) && (recorder == own || own.checks(recorder)) {
                    self.results.expected.insert(index, if recorder == own { 0 } else { hash });
                }
            }
        }
        if let Some(last) = entries.last().filter(|it| it.id.index > receipts.searched.index) {
            receipts.searched = last.id;
        }
    }

    /// Returns the entry after which the search must continue, if one of the next entries lacks its receipt.
    pub fn awaits_receipt(&self, next: &[Entry]) -> Option<LogIndex> {
        let own: Recorder = self.machine.machine_type().recorder()?;
        let Receipts { recorders, searched, covered, .. } = &self.receipts;
        let next: &[Entry] = self.split_at_switch(next).0;
        let last: LogId = next.iter().rfind(|it| !self.results.is_receipt(it) && own.has_result(it))?.id;
        (recorders.contains_key(&last.term) && *covered < last.index && searched.term == last.term)
            .then_some(searched.index)
    }

    /// Returns the next entries that this build must run, and those of which it only writes the rows.
    fn split_at_switch<'a>(&self, next: &'a [Entry]) -> (&'a [Entry], &'a [Entry]) {
        next.split_at(match Mode::of(self.executes, &self.contained.membership, None) {
            Mode::Plain => next.len(),
            Mode::UntilSwitch => next.iter().position(is_switched).unwrap_or(next.len()),
            Mode::Executed => 0,
        })
    }

    /// Returns the ids of the builds that have applied the commands first, as far as the log names them.
    pub fn builds(&self) -> impl Iterator<Item = String> {
        self.receipts.builds.iter().map(|id| format!("{id:08x}"))
    }

    /// Returns whether receipts vouch for the whole state. Outputs can hide a change, unlike rows.
    pub fn is_verified(&self) -> bool {
        let has_rows: bool = self.machine.machine_type().recorder().is_some_and(Recorder::has_rows);
        has_rows && self.results.halts && !self.receipts.has_unrecorded
    }

    /// Applies the next entries with at least this version in force. Also reports the commands before a
    /// failure.
    pub fn apply<'a>(
        &mut self,
        entries: &'a [Entry],
        version: u32,
        report: &mut dyn FnMut(Replayed<'a>),
    ) -> Result<(), ReplayFailure<'a>> {
        let (plain, executed) = self.split_at_switch(entries);
        self.apply_plain(plain, version, report)?;
        for entries in executed.chunks(if self.runs_again { 1 } else { usize::MAX }) {
            let (mut rehearsed, without_rows) = self.rehearse(&entries[0])?;
            let applied: &[Entry] = without_rows.as_ref().map_or(entries, std::slice::from_ref);
            self.apply_batch(applied, version).map_err(|ReplayFailure { id, reason, differs, .. }| {
                ReplayFailure { id, command: None, reason, differs }
            })?;
            self.machine.clear_outputs();
            for logged in entries {
                if let (Some(entry), Payload::Command(bytes)) = (Executed::of(logged), &logged.payload)
                    && let Some(command) = self.command_in(entry).or(own_work(entry).map(|_| &[][..]))
                {
                    let (executed, rehearsed) = (Some(bytes.clone()), rehearsed.take());
                    report(Replayed { id: logged.id, command, output: None, executed, rehearsed });
                }
            }
        }
        Ok(())
    }

    /// Fails unless a node with this build could serve the whole state. No entry may follow.
    pub fn check_build(&mut self) -> Result<(), String> {
        guarded(|| self.executor().map_or(Ok(()), Executor::check_build))
    }

    /// Returns the current value of a row in the store.
    pub fn stored_row(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, StateMachineError> {
        self.executor().ok_or("only a store has rows")?.stored_row(key)
    }

    fn executor(&mut self) -> Option<&mut dyn Executor> {
        self.machine.backend().and_then(Backend::executor)
    }

    /// Returns the command or the correction that has run.
    fn command_in<'a>(&self, entry: Executed<'a>) -> Option<&'a [u8]> {
        (self.machine.machine_type().application_part)(entry.request).filter(|it| !it.is_empty())
    }

    /// Runs an executed entry again, if that is wanted. The store then has its rows, so this also returns
    /// what remains for the keys and sessions.
    fn rehearse<'a>(
        &mut self,
        entry: &'a Entry,
    ) -> Result<(Option<Rehearsed>, Option<Entry>), ReplayFailure<'a>> {
        let Some(logged) = Executed::of(entry).filter(|_| self.runs_again) else { return Ok((None, None)) };
        let is_correction: bool = (self.machine.machine_type().is_correction)(logged.request);
        let command: Option<&[u8]> = self.command_in(logged).filter(|_| !is_correction);
        let work: Option<Rerun<'_>> = command.map(Rerun::Command).or(own_work(logged));
        let is_first: bool = !std::mem::replace(&mut self.has_begun_rehearsal, true);
        let store: &mut dyn Executor = self.executor().expect("the store has switched");
        let rehearsed: Option<Rehearsed> = if is_first { store.begin_rehearsal() } else { Ok(()) }
            .and_then(|()| store.rehearse(Position::new(entry.id).with_time(entry.time), work, logged))
            .map_err(|error| ReplayFailure {
                id: entry.id,
                command,
                reason: error.to_string(),
                differs: false,
            })?;
        let payload = Payload::Command(Executed { rows: &[], ..logged }.encode());
        Ok((rehearsed, Some(Entry { payload, ..entry.clone() })))
    }

    fn apply_plain<'a>(
        &mut self,
        entries: &'a [Entry],
        version: u32,
        report: &mut dyn FnMut(Replayed<'a>),
    ) -> Result<(), ReplayFailure<'a>> {
        let is_command =
            |it: &&Entry| matches!(it.payload, Payload::Command(_)) && !self.results.is_receipt(it);
        for Entry { id, .. } in entries.iter().filter(is_command) {
            self.receipts.builds.extend(self.receipts.recorders.get(&id.term).map(|it| it.executable()));
            self.receipts.has_unrecorded |= !self.results.expected.contains_key(&id.index);
        }
        let (mut position, part) = (0, self.machine.machine_type().application_part);
        let mut batches = entries.split_inclusive(|entry| matches!(entry.payload, Payload::Membership(_)));
        let applied = batches.try_for_each(|batch| self.apply_batch(batch, version));
        for Entry { id, payload, .. } in entries.iter().filter(|it| !self.results.is_receipt(it)) {
            let Some(output) = self.machine.find_output(*id, &mut position) else { break };
            if let Payload::Command(command) = payload
                && let Some(command) = part(command)
            {
                report(Replayed {
                    id: *id,
                    command,
                    output: output.map(|it| it.encode(Encoding::MessagePack)),
                    executed: None,
                    rehearsed: None,
                });
            }
        }
        self.machine.clear_outputs();
        applied
    }

    fn apply_batch<'a>(&mut self, entries: &'a [Entry], version: u32) -> Result<(), ReplayFailure<'a>> {
        let contained = &mut self.contained;
        let members = *contained.membership.clone();
        let members = if version > members.version() { members.with_version(version) } else { members };
        let (mut membership, later) = ((contained.membership_log_id, Box::new(members)), VecDeque::new());
        self.results.begin_turn(contained.last.index);
        let mut turn = Turn {
            mode: Mode::of(self.executes, &contained.membership, entries.first()),
            entries,
            is_awaited: true,
            later: later.iter(),
            membership: &mut membership,
            since_clock: &mut 0,
            count: 0,
            is_over: &|| false,
            progress: &ProgressFlag::default(),
            in_progress: None,
            last: (contained.last, contained.time),
            is_complete: false,
            has_records: false,
            skips: &mut self.skips,
            results: &mut self.results,
            errors: &mut Vec::new(),
            allowances: &mut VecDeque::new(),
            is_unreadable: false,
        };
        take_failed_outside();
        let outcome = catch_unwind(AssertUnwindSafe(|| self.machine.apply_batch(&mut turn)));
        let (id, machine_type) = (turn.last.0, self.machine.machine_type());
        let command = entries.iter().find(|entry| entry.id == id).and_then(|entry| match &entry.payload {
            Payload::Command(command) => Some(command),
            _ => None,
        });
        let differs: bool = turn.results.halts && turn.results.mismatch.is_some();
        let reason = match outcome {
            Ok(Ok(())) if turn.is_complete => {
                (contained.last, contained.time) = turn.last;
                (contained.membership_log_id, contained.membership) = membership;
                return Ok(());
            }
            _ if differs => describe_mismatch(self.receipts.recorders.get(&id.term)),
            Ok(Ok(())) => "`apply_batch` has returned before the end of its batch".to_owned(),
            Ok(Err(error)) if turn.is_unreadable => {
                let cause = command.and_then(|it| (machine_type.check_command)(it).err());
                format!("this build can't decode it: {}", cause.unwrap_or(error))
            }
            Ok(Err(error)) => error.to_string(),
            Err(panic) => format!("{PANICKED}: {}", panic_message(&*panic)),
        };
        let is_cause =
            differs || turn.is_unreadable || (turn.in_progress.is_some() && !take_failed_outside());
        let command = command.filter(|_| is_cause).and_then(|it| (machine_type.application_part)(it));
        Err(ReplayFailure { id, command, reason, differs })
    }

    /// Returns the hash in the digest of the state.
    pub fn digest(&mut self) -> Result<Option<u64>, String> {
        guarded(|| self.machine.digest()?.map(|it| Ok(it.compute()?.hash)).transpose())
    }

    /// Returns a view of the state that fails unless this build can read it back.
    pub fn snapshot(&mut self) -> Result<Option<SnapshotView>, String> {
        let view = guarded(|| self.machine.snapshot())?;
        Ok(view
            .map(|view| with_read_back(view, self.machine.machine_type().check_snapshot, Default::default())))
    }
}

fn describe_mismatch(recorder: Option<&Recorder>) -> String {
    let build: u32 = recorder.map_or(0, |it| it.executable());
    format!(
        "this build gets another result than build {build:08x}, which has applied it first; put the changed \
         rule behind `at.version`, or pass a backup from after the change with --from; that build can \
         write one, with --until at the first entry that it refuses; --against lists all differences"
    )
}
