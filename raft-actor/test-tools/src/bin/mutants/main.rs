//! Mutation testing: puts each known bug into a copy of the sources, and checks that a test finds it.
//!
//! `cargo run -p raft-test-tools --bin mutants -- --help`

mod schemata;

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    fs, io,
    path::{Path, PathBuf},
    process::{Command, ExitCode, Output},
};

use raft_test_tools::mutants::{FOLDER, Mutant};

const USAGE: &str = "\
Puts each known bug into a copy of the sources, and checks that a test finds it

Usage: cargo run -p raft-test-tools --bin mutants -- [OPTIONS] [NAME]...

Arguments:
  [NAME]...  Test only bugs with one of these texts in their name

Options:
  --changed  Test only bugs in files that differ from the branch `main`
  --check    Only check that the patches apply
  --list     List the bugs
  --help     Print this help";

/// Optimization would take longer than it saves in these few tests.
const UNOPTIMIZED: &str = "--config profile.test.package.raft-actor.opt-level=0 \
    --config profile.test.package.raft-actor-testkit.opt-level=0 \
    --config profile.test.package.raft-test-tools.opt-level=0";

fn main() -> ExitCode {
    match run(std::env::args().skip(1)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the program. Returns whether the tests find every bug.
fn run(arguments: impl Iterator<Item = String>) -> Result<bool, Box<dyn Error>> {
    let (options, names): (Vec<String>, Vec<String>) = arguments.partition(|word| word.starts_with('-'));
    let has = |option: &str| options.iter().any(|given| given == option);
    if has("--help") {
        println!("{USAGE}");
        return Ok(true);
    }
    let known = ["--changed", "--check", "--list"];
    if let Some(unknown) = options.iter().find(|option| !known.contains(&option.as_str())) {
        return Err(format!("there is no option {unknown}\n\n{USAGE}").into());
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize()?;
    let mut mutants = Mutant::all(&root)?;
    mutants.retain(|mutant| names.is_empty() || names.iter().any(|name| mutant.name.contains(name)));
    if mutants.is_empty() {
        return Err("no bug has such a name; `--list` shows all names".into());
    }
    if has("--changed") {
        let changed = git(&root, &["diff", "--name-only", "-z", "main"])?;
        let is_changed = |file: &str| changed.iter().any(|path| path == file);
        mutants.retain(|mutant| {
            is_changed(&format!("{FOLDER}/{}.patch", mutant.name)) || mutant.files().any(is_changed)
        });
    }
    if has("--list") {
        mutants.iter().for_each(|mutant| println!("{}\n    {}", mutant.name, mutant.bug));
        return Ok(true);
    }
    let changed = schemata::combine(&mutants, |file| fs::read_to_string(root.join(file)))?;
    if has("--check") {
        println!("{} patches apply", mutants.len());
        return Ok(true);
    }
    test(&Sources::copy(&root, changed)?, &mutants)
}

/// Tests each bug, and prints the results. Returns whether the tests find every bug.
fn test(sources: &Sources, mutants: &[Mutant]) -> Result<bool, Box<dyn Error>> {
    let commands: BTreeSet<&str> = mutants.iter().map(|mutant| mutant.caught_by.as_str()).collect();
    let packages = commands.iter().map(|command| package_of(command)).collect();
    for command in commands {
        let output = sources.run(command, &packages, "")?;
        if !output.status.success() {
            return Err(format!("`{command}` fails without an active bug:\n{}", text_of(&output)).into());
        }
    }
    let mut caught = 0;
    for Mutant { name, caught_by, fails_with, .. } in mutants {
        let run = sources.run(caught_by, &packages, name)?;
        let text = text_of(&run);
        if run.status.success() {
            println!("{name}: NOT CAUGHT by `{caught_by}`");
        } else if let Some(missing) = ["test failed", fails_with].iter().find(|it| !text.contains(**it)) {
            println!("{name}: DOES NOT FAIL WITH {missing:?}\n{text}");
        } else {
            println!("{name}: caught");
            caught += 1;
        }
    }
    println!("{caught} of {} bugs caught", mutants.len());
    Ok(caught == mutants.len())
}

fn package_of(command: &str) -> &str {
    command.split_whitespace().skip_while(|word| *word != "-p").nth(1).unwrap_or_default()
}

/// A copy of the sources.
struct Sources {
    folder: PathBuf,
    /// The copy's own target directory. cargo tells two copies of a workspace apart only by their mtimes, so
    /// in a shared one, each could run the other's executables.
    target: PathBuf,
}

impl Sources {
    /// Copies all source files, including uncommitted ones, with the contents in `changed`. Writes only files
    /// that differ, so that cargo does not rebuild everything.
    fn copy(root: &Path, mut changed: BTreeMap<String, String>) -> Result<Sources, Box<dyn Error>> {
        let folder = root.join("target/mutants/source");
        fs::create_dir_all(&folder)?;
        let mut copied = BTreeSet::new();
        for path in git(root, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])? {
            let (from, to) = (root.join(&path), folder.join(&path));
            if !from.is_file() {
                // The file is deleted, but git still knows it.
                continue;
            }
            let content = changed.remove(&path).map_or_else(|| fs::read(from), |text| Ok(text.into()))?;
            if !fs::read(&to).is_ok_and(|old| old == content) {
                fs::create_dir_all(to.parent().unwrap_or(&folder))?;
                fs::write(&to, content)?;
            }
            copied.insert(to);
        }
        remove_others(&folder, &copied)?;
        Ok(Sources { folder, target: root.join("target/mutants/target") })
    }

    /// Runs a command in the copy with one active bug, and waits for it. All commands select the same
    /// `packages`, because cargo would otherwise resolve other features, and build everything again.
    fn run(&self, command: &str, packages: &BTreeSet<&str>, bug: &str) -> io::Result<Output> {
        // Build no examples or documentation, and unit tests only if the command names them.
        let targets = if command.contains(" --lib ") { "" } else { "--test=*" };
        // Tests of the other packages can match the filter too, but must not count.
        let runner = format!(r#"[ "$CARGO_PKG_NAME" != "{}" ] || exec "$0" "$@""#, package_of(command));
        Command::new("cargo")
            .args(format!("test {targets} {UNOPTIMIZED}").split_whitespace())
            .args(["--config", &format!("target.'cfg(unix)'.runner = ['sh', '-c', '{runner}']")])
            .args(packages.iter().flat_map(|package| ["-p", package]))
            .args(command.trim_start_matches("cargo test").split_whitespace())
            .env(schemata::VARIABLE, bug)
            .current_dir(&self.folder)
            .env("CARGO_TARGET_DIR", &self.target)
            // Some patches leave a variable unused, so warnings must not be errors.
            .env_remove("RUSTFLAGS")
            .output()
    }
}

/// Deletes the files in a folder and its subfolders that are not in `kept`.
fn remove_others(folder: &Path, kept: &BTreeSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_others(&path, kept)?;
        } else if !kept.contains(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Runs a git command that prints paths, and returns them.
fn git(root: &Path, arguments: &[&str]) -> Result<Vec<String>, Box<dyn Error>> {
    let output = Command::new("git").args(arguments).current_dir(root).output()?;
    if !output.status.success() {
        return Err(text_of(&output).into());
    }
    Ok(String::from_utf8(output.stdout)?.split_terminator('\0').map(str::to_owned).collect())
}

fn text_of(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout))
}
