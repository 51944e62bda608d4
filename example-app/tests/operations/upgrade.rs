//! Upgrades from the real programs of earlier releases. `.ci/run` builds those, and sets `RELEASES` to a
//! directory with a subdirectory for each release.

mod gate;
mod load;
mod rolling;

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::PROGRAM;

const TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Release {
    Old(&'static str),
    New,
}

/// The oldest release that can run beside this one.
const BASELINE: Release = Release::Old("0.2.0");

impl Release {
    fn version(self) -> &'static str {
        match self {
            Release::Old(version) => version,
            Release::New => raft_actor::FRAMEWORK_VERSION,
        }
    }

    fn program(self, name: &str) -> PathBuf {
        let Release::Old(version) = self else {
            // With `--workspace`, cargo builds the programs of all packages into one directory.
            return Path::new(PROGRAM).with_file_name(name);
        };
        Path::new(&env::var_os("RELEASES").expect("RELEASES is set")).join(version).join(name)
    }
}
