//! Operators lose volumes, edit member lists, change addresses and restore backups, with and without shards.

mod addresses;
mod bootstrap;
mod counters;
mod creation;
mod duplicates;
mod handover;
mod joining;
mod moves;
mod random;
mod self_repair;
mod site;
mod spares;
mod stuck_replicas;
