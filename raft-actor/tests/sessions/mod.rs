//! Tests exactly-once writes: the session table, and the client that uses it.

mod client;
mod key_table;
mod keys;
mod keys_on_disk;
mod named;
mod output_sizes;
mod table;
mod wire;
