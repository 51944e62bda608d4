//! Runs the terminal sessions on a page. The workspace in `docs/sqlite` uses this file, too.

use std::process::{Command, Stdio};

/// Returns a bash in which `cargo run` starts `program` in the background. It has a network namespace of its
/// own, because the programs listen on the ports that the pages name.
pub(crate) fn isolated_bash(program: &str) -> Command {
    let script = r#"PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec bash "$@""#;
    let mut bash = Command::new("unshare");
    bash.args(["--map-root-user", "--net", "sh", "-c", script, "sh"]).env("PROGRAM", program);
    bash
}

/// Runs a terminal session in `bash`, and compares its whole output. `[..]` stands for any text, and
/// on a line of its own for any number of lines.
#[track_caller]
pub(crate) fn check_session(bash: &mut Command, session: &str) {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let mut script = include_str!("tutorial/prelude.sh").to_owned();
    for command in session.lines().filter_map(|line| line.strip_prefix("$ ")) {
        let quoted = command.replace('\'', r"'\''");
        script += &format!("echo '$ {quoted}'\n{command}\n");
    }
    let output = bash
        .args(["-c", &script])
        .env("DOCS", env!("CARGO_MANIFEST_DIR"))
        .current_dir(&directory)
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("cannot start {}: {error}", bash.get_program().display()));
    let printed = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(matches(&printed, session), "expected:\n{session}\nprinted:\n{printed}\nerrors:\n{errors}");
}

/// Compares output with a session.
pub(crate) fn matches(text: &str, pattern: &str) -> bool {
    let pattern = pattern.replace("\n[..]\n", "\n[..]");
    let Some((first, others)) = pattern.split_once("[..]") else { return text == pattern };
    let Some(mut rest) = text.strip_prefix(first) else { return false };
    let mut others: Vec<&str> = others.split("[..]").collect();
    let last = others.pop().unwrap_or_default();
    for part in others {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    rest.ends_with(last)
}

/// Returns the `console` blocks of a page as one session. Includes commands from comments such as `<!-- $
/// command -->`.
pub(crate) fn session_of(page: &str) -> String {
    let mut session = String::new();
    let mut inside = false;
    for line in page.lines() {
        let hidden = line.strip_prefix("<!-- $ ").and_then(|rest| rest.strip_suffix(" -->"));
        if let Some(command) = hidden {
            session += &format!("$ {command}\n");
        } else if line.starts_with("```") {
            inside = line == "```console";
        } else if inside {
            session += &format!("{line}\n");
        }
    }
    assert!(session.contains("curl ") || session.contains("$ call "), "the page has `console` blocks");
    session
}
