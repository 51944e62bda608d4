//! The programs of the book in one executable, so that the tests compile and link their shared code once.
//!
//! The name of a link to this executable selects the program. Under any other name, it lists the programs.

#![allow(clippy::duplicate_mod, reason = "some programs share a file")]

use std::{env, path::PathBuf, process::ExitCode};

/// Makes a module of each program. Its `main` is private, so this needs `include!`, which rejects `//!`.
macro_rules! programs {
    ($($name:ident: $path:literal,)*) => {
        $(mod $name {
            include!($path);

            pub(super) fn call_main() -> std::process::ExitCode {
                std::process::Termination::report(main())
            }
        })*

        const PROGRAMS: &[(&str, fn() -> ExitCode)] = &[$((stringify!($name), $name::call_main)),*];
    };
}

programs! {
    counter: "../example-app/counter/src/main.rs",
    bank: "examples/bank.rs",
    bank_axum: "examples/bank_axum.rs",
    bank_clients: "examples/bank_clients.rs",
    bank_parts: "examples/bank_parts.rs",
    bank_public: "examples/bank_public.rs",
    composed_counter: "examples/composed/counter.rs",
    groups: "examples/groups.rs",
    sharded_settings: "tests/own_settings/sharded.rs",
    shards: "examples/shards.rs",
    shards_client: "examples/shards/client.rs",
    store: "examples/store.rs",
    tickets: "examples/tickets.rs",
    shop_1: "tutorial/shop-1.rs",
    shop_2: "tutorial/shop-2.rs",
    shop_3: "tutorial/shop-3.rs",
}

fn main() -> ExitCode {
    let link = PathBuf::from(env::args_os().next().unwrap_or_default());
    let raftctl: (&str, fn() -> ExitCode) = ("raftctl", || raftctl::main(env::args_os()));
    let programs = PROGRAMS.iter().chain([&raftctl]).map(|(name, run)| (name.replace('_', "-"), run));
    if let Some((_, run)) = programs.clone().find(|(name, _)| link.ends_with(name)) {
        return run();
    }
    programs.for_each(|(name, _)| println!("{name}"));
    ExitCode::FAILURE
}
