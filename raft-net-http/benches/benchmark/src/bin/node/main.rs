//! A node of a map with default settings. The variable `MAP_FORM` selects the form of its state.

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
