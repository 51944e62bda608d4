//! The arguments that several commands share.

use clap::{Arg, ArgAction, ArgMatches};
use raft_actor::types::{GroupId, NodeId};

pub(crate) fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// Returns the node that an argument names.
pub(crate) fn node(flags: &ArgMatches) -> NodeId {
    NodeId(flags.get_one::<u64>("id").copied().unwrap_or_default())
}

/// Returns the group that `--group` names.
pub(crate) fn group(flags: &ArgMatches) -> Option<GroupId> {
    flags.get_one("raft-group").copied().map(GroupId)
}
