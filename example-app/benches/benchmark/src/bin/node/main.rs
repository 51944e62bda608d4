//! A node of a map with the default settings. The variable `MAP_FORM` selects the form of its state.

/// Starts the node of a builder. Its cluster needs no `raftctl init`, and serves the Rust client.
macro_rules! start {
    ($builder:expr) => {
        $builder.default_setting("join", "false").start_or_exit().await.with_client_routes()
    };
}

#[macro_use]
mod plain;
mod cloned;
mod sharded;
mod stored;

use std::{env, process::ExitCode};

fn main() -> ExitCode {
    match env::var("MAP_FORM").as_deref() {
        Ok("plain") => plain::main(),
        Ok("cloned") => cloned::main(),
        Ok("stored") => stored::main(),
        Ok("sharded") => sharded::main(),
        _ => {
            eprintln!("MAP_FORM must be plain, cloned, stored or sharded");
            ExitCode::FAILURE
        }
    }
}
