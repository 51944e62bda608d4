//! Reads the formats that only earlier releases have written. Every later release must read them too.
//!
//! Each module has the name and the import rules of the module that it serves. A reader that needs private
//! fields stays beside them. The fixtures are in `example-app/tests/stored_data/fixtures`.
//!
//! | Format | Last written by | Reader | Fixture |
//! |---|---|---|---|
//! | A membership in the first layout | 0.1.0 | [`membership`], [`node`] | `first-cluster.txt` |
//! | Commands and snapshots in that layout | 0.1.0 | [`state_machine`] | `first-store.txt` |
//! | Sessions in that layout, with their rules | 0.1.0 | [`replica`] | `first-store.txt` |
//! | The header of a backup in that layout | 0.1.0 | [`backup`] | `first-store.txt` |
//! | The snapshot of a restored cluster | 0.1.1 | [`state_machine`] | None |
//! | Keys in the first format | 0.1.6 | `LoggedKey::First` | `fifth-plain.txt` |
//! | The verdicts `Held` and `Released` | 0.1.4 | `open_hold` | `tests/failed_commands/format-1.bin` |
//! | Map commands for at most 256 groups | 0.1.6 | `ShardMap::apply` | `second-shards.txt` |

mod backup;
mod membership;
pub(crate) mod node;
mod replica;
pub(crate) mod state_machine;
