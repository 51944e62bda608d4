//! The digest with which replicas compare their states.

mod executable;
mod fields;
mod hasher;
mod request;

use std::{any::type_name, fmt, io};

use crc_fast::CrcAlgorithm;
use serde::Serialize;

use self::hasher::hash_of;
pub(crate) use self::hasher::{has_hash_order, hash_of_bytes, mix};
pub use self::request::{request_fingerprint, request_hash};
pub(crate) use self::{
    executable::executable_id,
    fields::{FieldSums, wanting_fields, wants_fields},
};
use crate::model::{error::causes::StateMachineError, status::DigestValue};

/// The upper half of an application's schema. Release 0.1.6 has 0, and ignores the order of lists.
const HASH_VERSION: u64 = 1 << 32;

/// A hash of the state, or the work that computes it. See
/// [`StateMachine::digest`](crate::state_machine::StateMachine::digest).
///
/// A build with another field has another digest, although nothing is wrong. So a difference counts only
/// between nodes that run the same executable, unless you call [`Digest::with_schema`].
///
/// # Example
///
/// ```
/// use std::collections::HashMap;
///
/// use raft_actor::Digest;
///
/// let digest = |pairs: [(&str, u64); 2]| Digest::of(&HashMap::from(pairs)).compute().unwrap();
/// assert_eq!(digest([("a", 1), ("b", 2)]), digest([("b", 2), ("a", 1)]));
/// assert_ne!(digest([("a", 1), ("b", 2)]), digest([("a", 2), ("b", 1)]));
/// ```
pub struct Digest(Box<dyn FnOnce() -> Result<Computed, StateMachineError> + Send>);

/// The sums let a node compare its state with that of another build.
pub(crate) type Computed = (DigestValue, Option<FieldSums>);

impl Digest {
    /// Hashes a value immediately.
    ///
    /// The order of a `Vec`, `VecDeque` or `LinkedList` counts, and that of a list from another crate whose
    /// name ends with `Vec` or `Vector`. That of any other collection does not. If your `Serialize` clones
    /// the items of a set into a list, sort them. The digest does not see fields with `#[serde(skip)]`.
    pub fn of<T: Serialize + ?Sized>(state: &T) -> Digest {
        Digest::of_state(state, false)
    }

    /// Only a whole state has fields that another build can compare. An application may hash any part.
    pub(crate) fn of_state<T: Serialize + ?Sized>(state: &T, with_fields: bool) -> Digest {
        let (schema, hash) = (build_of::<T>(), hash_of(state));
        let sums: Option<FieldSums> = with_fields.then(|| FieldSums::of(state)).flatten();
        Digest(Box::new(move || Ok((DigestValue { schema, hash: hash? }, sums))))
    }

    /// Calls `digest` on another thread, while the node applies further commands. Use this for a large state
    /// that is cheap to clone: `Digest::later(move || Digest::of(&copy))`.
    pub fn later(digest: impl FnOnce() -> Digest + Send + 'static) -> Digest {
        Digest(Box::new(move || digest().compute_all()))
    }

    /// Hashes the bytes that `write` produces on another thread, for example the rows of a read transaction.
    /// Their order counts, so it must be the same on every node.
    pub fn of_bytes<F>(write: F) -> Digest
    where
        F: FnOnce(&mut dyn io::Write) -> io::Result<()> + Send + 'static,
    {
        Digest(Box::new(move || {
            let mut checksum = crc_fast::Digest::new(CrcAlgorithm::Crc64Nvme);
            write(&mut checksum)?;
            Ok((DigestValue { schema: build_of::<F>(), hash: checksum.finalize() }, None))
        }))
    }

    /// Lets all executables with this number compare their digests, for example on different CPU
    /// architectures, or during a rolling upgrade. Change the number whenever the same state gets another
    /// digest, as it does with a new field. Releases of this crate that hash differently are not compared.
    pub fn with_schema(self, schema: u32) -> Digest {
        let schema = HASH_VERSION | u64::from(schema);
        Digest(Box::new(move || Ok((DigestValue { schema, ..self.compute()? }, None))))
    }

    /// Adds the digests of further parts of the state. The result has the schema of the last one.
    pub(crate) fn and(self, parts: Vec<Digest>) -> Digest {
        Digest(Box::new(move || {
            let (mut whole, mut all): Computed = (self.compute()?, None);
            for (position, part) in (0..).zip(parts) {
                let (part, sums) = part.compute_all()?;
                whole = DigestValue { hash: mix(whole.hash, part.hash), ..part };
                // A part without sums would make the others differ.
                all = sums.zip(if position == 0 { Some(FieldSums::default()) } else { all }).map(
                    |(sums, mut all)| {
                        all.add_part(position, sums);
                        all
                    },
                );
            }
            Ok((whole, all))
        }))
    }

    /// Does the remaining work. Nodes call this themselves, so you only need it in tests.
    ///
    /// # Errors
    ///
    /// The state can't be serialized, or the function of [`Digest::of_bytes`] has failed.
    pub fn compute(self) -> Result<DigestValue, StateMachineError> {
        self.compute_all().map(|(value, _)| value)
    }

    pub(crate) fn compute_all(self) -> Result<Computed, StateMachineError> {
        self.0()
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Digest")
    }
}

/// Identifies the build. The type tells two releases apart that a test runs in one executable.
pub fn build_of<T: ?Sized>() -> u64 {
    hash_of_bytes(executable_id(), type_name::<T>().as_bytes())
}

/// The id of the executable that operators see.
pub fn build_id() -> String {
    format!("{:08x}", executable_id() as u32)
}
