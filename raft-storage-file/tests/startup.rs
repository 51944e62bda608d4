//! What a node with `self_repair` decides before it starts, in simulated clusters with files.

mod cluster;
mod damage;
mod restore;
