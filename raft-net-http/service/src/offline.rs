//! The subcommands `export`, `import` and `replay`. They work on files, and start no node.
//!
//! Only [`program`] has type parameters. Everything else handles values as MessagePack.

pub(crate) mod backups;
pub(crate) mod correction;
mod counts;
#[cfg(feature = "redb")]
mod exactness;
mod export;
pub(crate) mod files;
mod floats;
mod import;
mod json;
mod lines;
#[cfg(feature = "redb")]
pub(crate) mod live_rows;
pub(crate) mod outboxes;
mod packing;
pub(crate) mod program;
mod replay;
mod rows;
#[cfg(feature = "redb")]
mod tables;

use std::{
    env,
    ffi::OsString,
    io::{self, BufWriter, IsTerminal, Write},
    path::PathBuf,
    process, thread,
};

use clap::{Parser, Subcommand};
use raft_actor::StateMachineError;
use raft_actor_client::printable;
use raft_net_http::run::EXIT_REFUSED;

use self::program::Program;

pub(crate) type Result<T, E = StateMachineError> = std::result::Result<T, E>;

/// The exit code of a program that a closed pipe has ended.
const EXIT_BROKEN_PIPE: u8 = 141;

/// A state can be nested 400 levels deep.
const STACK_BYTES: usize = 16 << 20;

const PANICKED: &str = "the application has panicked";

#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Print the state in a backup as JSON Lines
    Export {
        /// A file from `raftctl backup save`, or - for standard input
        backup: PathBuf,
        /// Write to this new file instead of standard output
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Export even if an import would not give the same state
        #[arg(long)]
        lossy: bool,
    },
    /// Make a backup from an export
    Import {
        /// The export, or - for standard input
        file: PathBuf,
        /// The new backup
        #[arg(long, value_name = "BACKUP")]
        out: PathBuf,
    },
    /// Apply the log of a stopped node or the log archive, and print each command with its output
    Replay(replay::Options),
}

/// Returns whether the command line of this process begins with one of the subcommands.
pub(crate) fn is_requested() -> bool {
    env::args_os().nth(1).is_some_and(|it| it.to_str().is_some_and(Command::has_subcommand))
}

/// Runs the subcommand of this process, and ends the process.
pub(crate) fn run_and_exit(program: Program) -> ! {
    let mut out = BufWriter::new(io::stdout());
    let result = run(program, env::args_os().collect(), &mut out);
    // The outputs before a failed command matter, too.
    let flushed = out.flush();
    let code: u8 = match result.and_then(|summary| Ok(flushed.map(|()| summary)?)) {
        Ok(summary) => {
            summary.lines().for_each(|line| _ = writeln!(io::stderr(), "{}", printable(line)));
            0
        }
        Err(error) => report(error),
    };
    process::exit(code.into())
}

fn report(error: StateMachineError) -> u8 {
    if let Some(usage) = error.downcast_ref::<clap::Error>() {
        let _ = usage.print();
        return if usage.use_stderr() { EXIT_REFUSED } else { 0 };
    }
    if error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::BrokenPipe) {
        return EXIT_BROKEN_PIPE;
    }
    let text: String = error.to_string();
    let lines: Vec<&str> = if error.is::<replay::Refused>() { text.lines().collect() } else { vec![&text] };
    let _ = writeln!(io::stderr(), "error: {}", Vec::from_iter(lines.into_iter().map(printable)).join("\n"));
    EXIT_REFUSED
}

/// Returns a summary. The work has a thread of its own, because the caller may be on a runtime.
pub(crate) fn run(
    program: Program,
    arguments: Vec<OsString>,
    out: &mut (dyn Write + Send),
) -> Result<String> {
    let work = move || match Arguments::try_parse_from(arguments)?.command {
        Command::Export { backup, out: file, lossy } => export::run(program, &backup, file, lossy, out),
        Command::Import { file, out } => import::run(program, &file, &out),
        Command::Replay(options) => replay::run(program, &options, out),
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|_| Err(PANICKED.into()))
    })
}

/// Returns whether progress would not mix with the lines on standard output.
fn is_output_redirected() -> bool {
    !io::stdout().is_terminal()
}
