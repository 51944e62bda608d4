//! Finds the programs in the executable `programs`.

use std::{fs, io::ErrorKind, os::unix::fs::symlink, path::Path, process::Command, sync::LazyLock};

/// A link for each program. They share a directory, because a session derives one path from another.
static LINKS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let executable = Path::new(env!("CARGO_BIN_EXE_programs"));
    let directory = executable.with_file_name("book");
    fs::create_dir_all(&directory).expect("the directory can be created");
    let names = Command::new(executable).output().expect("the executable can start").stdout;
    let link = |name: &str| {
        let link = directory.join(name);
        if let Err(error) = symlink("../programs", &link) {
            assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{}: {error}", link.display());
        }
        link.display().to_string()
    };
    String::from_utf8_lossy(&names).lines().map(link).collect()
});

/// Returns the path of the program with this name.
#[track_caller]
pub(crate) fn program(name: &str) -> &'static str {
    let link = LINKS.iter().find(|link| Path::new(link).ends_with(name));
    link.unwrap_or_else(|| panic!("docs/programs.rs has no program {name}"))
}
