//! Notices that a build begins with another state than the previous one, such as another capacity of a queue.
//!
//! A replica without a snapshot applies the log to that state, so acknowledged commands could get other
//! results. A file in the data directory has the initial state of the last start.

use std::{
    collections::BTreeMap,
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
};

use raft_actor::{
    Encoding,
    internal::{
        ProblemKind, build_of,
        offline::{Fault, difference},
    },
    state_machine::Codec,
};
use raft_net_http::{Endpoint, Settings, settings::SettingsError};
use raft_storage_file::internal::inspect_logs;

const FORMAT: u8 = 1;

/// A larger state has data that the program has loaded, and that a purge could not erase here.
const BYTES_MAX: usize = 64 << 10;

/// A type can write a hash set as a list. Its order then differs between this many decodings.
const DECODINGS: usize = 16;

pub(crate) struct InitialState {
    file: PathBuf,
    /// What the file must contain after the start, if that differs.
    update: Option<Vec<u8>>,
    change: Option<Change>,
}

struct Change {
    /// Says where the state differs.
    text: String,
    affects_replay: bool,
    /// Whether a replica can apply the log to the new state.
    is_in_use: bool,
}

impl InitialState {
    /// Fails if the state has changed, and a replica can still need it.
    pub(crate) fn in_memory<M>(
        settings: &Settings,
        machine: &M,
        codec: &Codec<M>,
    ) -> Result<InitialState, String> {
        // After the round trip, a new field has its default in both states.
        let recode = |bytes: &[u8]| guarded(&|| (codec.encode)(&(codec.decode)(bytes)?));
        let hash = |bytes: &[u8]| {
            catch_unwind(AssertUnwindSafe(|| (codec.hash)(&(codec.decode)(bytes).ok()?))).ok()?
        };
        InitialState::check(settings, build_of::<M>(), guarded(&|| (codec.encode)(machine)), &recode, &hash)
    }

    /// Makes `--check-config` fail if the start would.
    pub(crate) fn for_check(
        settings: &Settings,
        check: &dyn Fn() -> Result<InitialState, String>,
    ) -> Result<(), SettingsError> {
        let problem: Option<String> = (!settings.witness).then(|| check().err()).flatten();
        problem.map_or(Ok(()), |it| Err(SettingsError { problems: vec![format!("data: {it}")] }))
    }

    fn check(
        settings: &Settings,
        build: u64,
        own: Option<Vec<u8>>,
        recode: &dyn Fn(&[u8]) -> Option<Vec<u8>>,
        hash: &dyn Fn(&[u8]) -> Option<u64>,
    ) -> Result<InitialState, String> {
        let data: &Path = &settings.data;
        let stable_hash =
            |bytes: &[u8]| hash(bytes).filter(|it| (1..DECODINGS).all(|_| hash(bytes) == Some(*it)));
        let compare = |stored: &[u8], own: &[u8], is_same_build: bool| {
            let recoded = recode(own)?;
            let (text, is_refused) = match difference(&recoded, &recode(stored)?) {
                Some(offset) => {
                    let fault =
                        Fault::at(&recoded, offset, "initial state differs from that of the last start");
                    (fault.to_string(), !is_same_build || recoded[..offset].ends_with(b"capacity"))
                }
                None if stable_hash(own)? == stable_hash(stored)? => return None,
                None => {
                    ("initial state has a list in another order than at the last start".to_owned(), false)
                }
            };
            // The time of the start must not prevent a restart, and a list from a hash set no upgrade. Only a
            // snapshot would make such a value permanent on this node alone.
            Some(Change {
                text,
                affects_replay: is_refused || settings.raft.initial_snapshot,
                is_in_use: has_first_entry(data),
            })
        };
        let state = InitialState::read(data, build, own, &compare);
        match &state.change {
            Some(Change { text: change, affects_replay: true, is_in_use: true }) => Err(format!(
                "the {change}, so the commands in the log could get other results; keep the earlier value, \
                 and change it in `apply`, as `set_capacity` does; take no value from a clock or by \
                 chance; a new field needs its initial value as its serde default; to let a snapshot keep \
                 the earlier value, run `raftctl purge` with the previous build; if no command so far \
                 depends on the value, delete {}",
                state.file.display()
            )),
            _ => Ok(state),
        }
    }

    /// Compares the declared capacities of a store. Its database keeps the earlier ones.
    #[cfg_attr(not(feature = "redb"), allow(dead_code))]
    pub(crate) fn of_store(data: &Path, capacities: &BTreeMap<&str, u64>) -> InitialState {
        InitialState::read(data, 0, Encoding::encode_row_value(capacities).ok(), &|stored, _, _| {
            let stored: BTreeMap<String, u64> = Encoding::decode_row_value(stored).ok()?;
            let (name, _) =
                capacities.iter().find(|(name, own)| stored.get(**name).is_some_and(|it| it != *own))?;
            let text = format!("declared capacity of `{name}` differs from that of the last start");
            Some(Change { text, affects_replay: true, is_in_use: false })
        })
    }

    fn read(data: &Path, build: u64, own: Option<Vec<u8>>, compare: Compare<'_>) -> InitialState {
        let file = data.join(".initial-state");
        let stored = fs::read(&file).unwrap_or_default();
        let (build, own) = (build.to_be_bytes(), own.filter(|own| own.len() <= BYTES_MAX));
        let earlier = stored.strip_prefix(&[FORMAT]).and_then(<[u8]>::split_first_chunk);
        let differing = earlier.zip(own.as_deref()).filter(|((_, stored), own)| stored != own);
        let change = differing.and_then(|((earlier, stored), own)| compare(stored, own, *earlier == build));
        let update = own.map(|own| [&[FORMAT], &build[..], &own].concat()).filter(|own| *own != stored);
        InitialState { file, update, change }
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.change.is_some()
    }

    /// Called after the node has started. After a failure, the next start tries again.
    pub(crate) fn record(self, endpoint: &Endpoint) {
        if let Some(Change { text, is_in_use, .. }) = self.change {
            let effect: &str = match is_in_use {
                true => {
                    "The log still has its first entry, so acknowledged commands can get other results. \
                         If any depends on the value, restart with the earlier one."
                }
                false => "Snapshots keep the earlier value, so change it only in `apply`.",
            };
            let message = format!("The {text}. {effect}");
            endpoint.warn(ProblemKind::InitialStateChanged, &message);
        }
        if let Some(own) = self.update {
            let _ = fs::write(self.file, own);
        }
    }
}

/// Describes how the second state differs from the first. Also learns whether both are from one build.
type Compare<'a> = &'a dyn Fn(&[u8], &[u8], bool) -> Option<Change>;

/// A state with its own snapshots need not support serde.
fn guarded(encode: &dyn Fn() -> Result<Vec<u8>, Fault>) -> Option<Vec<u8>> {
    catch_unwind(AssertUnwindSafe(encode)).ok()?.ok()
}

/// Returns whether a log for the commands of the application has never been compacted.
fn has_first_entry(data: &Path) -> bool {
    let mut logs = inspect_logs(data);
    logs.retain(|log| log.folder.ends_with("raft") && !log.folder.ends_with("group0/raft"));
    logs.iter().filter_map(|log| log.content).any(|log| log.purged.index.0 == 0 && log.last.index.0 > 0)
}
