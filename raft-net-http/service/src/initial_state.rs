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
        ProblemKind,
        offline::{Fault, difference},
    },
    state_machine::Codec,
};
use raft_net_http::{Endpoint, Settings, settings::SettingsError};
use raft_storage_file::internal::inspect_logs;

/// The format, and eight bytes in which 0.1.6 has named its build.
const HEAD: [u8; 9] = [1, 0, 0, 0, 0, 0, 0, 0, 0];

/// A larger state has data that the program has loaded, and that a purge could not erase here.
const BYTES_MAX: usize = 64 << 10;

/// A type can write a hash set as a list. Its order then differs between this many decodings.
const DECODINGS: usize = 16;

pub(crate) struct InitialState {
    file: PathBuf,
    /// What the file must contain after the start, if that differs.
    update: Option<Vec<u8>>,
    /// Says where the state differs from that of the last start.
    change: Option<String>,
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
        InitialState::check(settings, guarded(&|| (codec.encode)(machine)), &recode, &hash)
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
        own: Option<Vec<u8>>,
        recode: &dyn Fn(&[u8]) -> Option<Vec<u8>>,
        hash: &dyn Fn(&[u8]) -> Option<u64>,
    ) -> Result<InitialState, String> {
        let data: &Path = &settings.data;
        let stable_hash =
            |bytes: &[u8]| hash(bytes).filter(|it| (1..DECODINGS).all(|_| hash(bytes) == Some(*it)));
        let compare = |stored: &[u8], own: &[u8]| {
            let recoded = recode(own)?;
            match difference(&recoded, &recode(stored)?) {
                Some(offset) => {
                    let fault =
                        Fault::at(&recoded, offset, "initial state differs from that of the last start");
                    Some(fault.to_string())
                }
                None if stable_hash(own)? == stable_hash(stored)? => None,
                None => Some("initial state has a list in another order than at the last start".to_owned()),
            }
        };
        let state = InitialState::read(data, own, &compare);
        match &state.change {
            Some(change) if has_first_entry(data) => Err(format!(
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
        InitialState::read(data, Encoding::encode_row_value(capacities).ok(), &|stored, _| {
            let stored: BTreeMap<String, u64> = Encoding::decode_row_value(stored).ok()?;
            let (name, _) =
                capacities.iter().find(|(name, own)| stored.get(**name).is_some_and(|it| it != *own))?;
            Some(format!("declared capacity of `{name}` differs from that of the last start"))
        })
    }

    fn read(data: &Path, own: Option<Vec<u8>>, compare: Compare<'_>) -> InitialState {
        let file = data.join(".initial-state");
        let stored = fs::read(&file).unwrap_or_default();
        let own = own.filter(|own| own.len() <= BYTES_MAX);
        let earlier = stored.get(HEAD.len()..).filter(|_| stored[0] == HEAD[0]);
        let differing = earlier.zip(own.as_deref()).filter(|(stored, own)| stored != own);
        let change = differing.and_then(|(stored, own)| compare(stored, own));
        let update = own.map(|own| [&HEAD, &own[..]].concat()).filter(|own| *own != stored);
        InitialState { file, update, change }
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.change.is_some()
    }

    /// Called after the node has started. After a failure, the next start tries again.
    pub(crate) fn record(self, endpoint: &Endpoint) {
        if let Some(change) = self.change {
            let message =
                format!("The {change}. Snapshots keep the earlier value, so change it only in `apply`.");
            endpoint.warn(ProblemKind::InitialStateChanged, &message);
        }
        if let Some(own) = self.update {
            let _ = fs::write(self.file, own);
        }
    }
}

/// Describes how the second state differs from the first.
type Compare<'a> = &'a dyn Fn(&[u8], &[u8]) -> Option<String>;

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
