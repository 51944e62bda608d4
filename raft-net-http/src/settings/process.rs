//! Reads the settings of this process, and exits for `--help`, `--version`, `--check-config` and errors.

use std::io::{self, Write};

use clap::{Arg, ArgAction, ArgMatches};

use super::{
    DEFINITIONS, Definition, Settings, SettingsError, Sources, Values, command_with_settings,
    table::{assert_distinct, in_effect, is_ours},
    values::warn,
};
use crate::run::EXIT_REFUSED;

/// The options that are not settings.
const OPTIONS: [&str; 4] = ["check_config", "config", "help", "version"];

/// The subcommands that `raft-service` runs instead of reading the settings.
const SUBCOMMANDS: [&str; 3] = ["export", "import", "replay"];

type Check<'a> = Box<dyn FnOnce(&Settings) -> Result<(), SettingsError> + 'a>;

pub(super) fn read(
    own: &[Definition],
    read_own: Box<dyn FnOnce(&mut Values) + '_>,
    check: Check<'_>,
) -> Settings {
    crate::run::catch_sighup();
    let definitions: Vec<Definition> = with_own(own);
    let matches: ArgMatches = parse_arguments(own);
    let sources: Sources = Sources::from_matches(&matches, &definitions);
    sources.warnings(&definitions).iter().for_each(|warning| warn(warning));
    let read = sources.read(&definitions).and_then(|mut values| {
        let settings = Settings::read(&mut values);
        read_own(&mut values);
        values.finish()?;
        if matches.get_flag("check-config") {
            check(&settings)?;
            // The exit code has the result, even if nobody reads the output.
            let _ = writeln!(io::stdout(), "the configuration of node {} is valid", settings.node_id);
            std::process::exit(0);
        }
        Ok(settings)
    });
    let settings: Settings = read.unwrap_or_else(|error| {
        let _ = writeln!(io::stderr(), "{error}");
        let code: u8 = if matches.get_flag("check-config") { EXIT_REFUSED } else { error.exit_code() };
        std::process::exit(code.into())
    });
    if let Err(error) = settings.check_peers_blocking() {
        let _ = writeln!(io::stderr(), "cannot start: {error}");
        std::process::exit(EXIT_REFUSED.into());
    }
    settings
}

/// `--help` ends the process before the sources are read, so this checks the names at once.
fn with_own(own: &[Definition]) -> Vec<Definition> {
    let all: Vec<Definition> = [DEFINITIONS, own].concat();
    assert_distinct(&all);
    if let Some(Definition { name, .. }) = own.iter().find(|it| OPTIONS.contains(&it.name)) {
        panic!("the framework uses the name `{name}`; give the program's setting another one");
    }
    all
}

fn parse_arguments(own: &[Definition]) -> ArgMatches {
    let only_check: Arg = Arg::new("check-config")
        .long("check-config")
        .action(ArgAction::SetTrue)
        .help("Check the configuration, list every problem, and exit");
    // `--help` keeps this order, and the framework's settings fill several screens.
    let (defaults, own): (Vec<Definition>, Vec<Definition>) = own.iter().partition(|it| is_ours(it));
    let definitions: Vec<Definition> = [&own, DEFINITIONS, &defaults].concat();
    let mut command = command_with_settings(command_with_version().arg(only_check), &definitions);
    for setting in in_effect(&own).filter(|it| it.required) {
        command = command.mut_arg(setting.name, |flag| flag.help(format!("{} [required]", setting.about)));
    }
    command.try_get_matches().unwrap_or_else(|error| {
        // clap reports `--help` as an error, but it is a success.
        let refused = error.use_stderr();
        let _ = error.print();
        if let Some(name) = std::env::args_os().nth(1).filter(|it| SUBCOMMANDS.iter().any(|name| it == name))
        {
            let advice =
                "needs a `Service`; call `run_subcommand` on its builder before reading the settings";
            let _ = writeln!(io::stderr(), "\n`{}` {advice}", name.display());
        }
        std::process::exit(if refused { EXIT_REFUSED.into() } else { 0 })
    })
}

/// The output omits the name of the program, because the number is not the program's.
fn command_with_version() -> clap::Command {
    let version = Arg::new("version").short('V').long("version").action(ArgAction::Version);
    clap::Command::new("node")
        .display_name("raft-actor framework")
        .version(raft_actor::FRAMEWORK_VERSION)
        .disable_version_flag(true)
        .after_help(
            "A `Service` also has the subcommands export, import and replay. Each has its own --help.",
        )
        .arg(version.help("Print the version of the framework, and exit"))
}
