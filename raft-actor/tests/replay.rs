//! Checks that a simulation replays from its seed.

use std::{
    env,
    fmt::Debug,
    hash::{DefaultHasher, Hash, Hasher},
    process::Command,
    thread,
};

use raft_actor_testkit::SimRuntime;

/// Tells a test that it is the second process.
const IS_REPLAY: &str = "TEST_IS_REPLAY";

/// Returns a hash of the order and the time of all polls, and of what the test has seen.
pub(crate) fn hash_of(simulator: &SimRuntime, seen: impl Debug) -> u64 {
    let mut hasher = DefaultHasher::new();
    (simulator.trace_hash(), format!("{seen:?}")).hash(&mut hasher);
    hasher.finish()
}

/// Runs the calling test again in another process, which has other addresses and other random numbers. `run`
/// returns the hash of a seed's history, which must be the same in both processes.
pub(crate) fn assert_replays(run: impl Fn(u64) -> u64) {
    let hashes = [1, 2].map(run);
    assert_ne!(hashes[0], hashes[1], "the history depends on the seed");
    let line = format!("hashes {hashes:x?}");
    if env::var_os(IS_REPLAY).is_some() {
        return println!("{line}");
    }
    let test = thread::current().name().expect("the thread has the name of the test").to_owned();
    let mut replay = Command::new(env::current_exe().unwrap());
    let replay = replay.args(["--exact", &test, "--nocapture"]).env(IS_REPLAY, "1").output().unwrap();
    let (out, errors) = (String::from_utf8_lossy(&replay.stdout), String::from_utf8_lossy(&replay.stderr));
    assert!(out.contains(&line), "this process has {line}, but the other one prints:\n{out}{errors}");
}
