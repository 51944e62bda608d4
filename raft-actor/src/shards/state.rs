//! The replicated state of the map and of the data groups, and the handles to it.

mod application;
pub(super) mod balance;
mod data_group;
mod key_budget;
mod map;
mod replica;
mod shard;

pub use self::map::{DataGroup, GroupState, MapChange, MapError, Placement, ShardMap};
pub(super) use self::{
    application::{Application, allowed_version, application},
    data_group::{Export, GroupCommand, Shards, Stage, Step, write_prefix},
    map::{GROUPS_MAX, MapCommand, MapMachine},
    replica::{LocalReplicas, Replica},
    shard::{Shard, index_in},
};
pub(crate) use self::{data_group::group_machine, map::SHARDS_MAX};
pub(super) use key_budget::KeyBudget;
