//! Builds the template application, and prepares requests for it.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    Failure,
    http::VALUE_BYTES,
    nodes::{Cluster, agent, build, target_directory},
    wrk::Load,
};

/// The template looks at every seat for each command, so it is not meant for thousands of them.
pub(crate) const SEATS: usize = 100;

/// The dependency in the manifest of the template, which a user replaces.
const PLACEHOLDER: &str = r#"git = "file:///path/to/raft-actor""#;

/// Builds a copy of the template as a project of its own, with its own features and profile. Returns the
/// program.
pub(crate) fn build_copy() -> Result<PathBuf, Failure> {
    let example: &Path = Path::new(env!("CARGO_MANIFEST_DIR"));
    let manifest: String = fs::read_to_string(example.join("template/Cargo.toml"))?;
    if !manifest.contains(PLACEHOLDER) {
        return Err(format!("the manifest of the template does not contain `{PLACEHOLDER}`").into());
    }
    let dependency: String = format!("path = {:?}", example.with_file_name("raft-net-http").join("service"));
    let project: PathBuf = target_directory()?.join("bench-template");
    fs::create_dir_all(project.join("src"))?;
    fs::write(project.join("Cargo.toml"), manifest.replace(PLACEHOLDER, &dependency) + "\n[workspace]\n")?;
    fs::copy(example.with_file_name("Cargo.lock"), project.join("Cargo.lock"))?;
    for source in fs::read_dir(example.join("template/src"))? {
        let source: fs::DirEntry = source?;
        fs::copy(source.path(), project.join("src").join(source.file_name()))?;
    }
    build(&project.join("Cargo.toml"), "seats")
}

fn customer(seat: usize) -> String {
    format!("{seat:x>VALUE_BYTES$}")
}

/// Holds all seats. Returns writes that confirm a seat, and reads that return its customer.
pub(crate) fn prepare(cluster: &Cluster) -> Result<Load, Failure> {
    let url: String = cluster.url(cluster.wait_for_leader()?);
    let client: ureq::Agent = agent(Duration::from_secs(10));
    for seat in 0..SEATS {
        let response =
            client.post(format!("{url}/seats/{seat}/hold/{}/3600", customer(seat))).send_empty()?;
        if response.status() != 200 {
            return Err(format!("the template cannot hold seat {seat}: status {}", response.status()).into());
        }
    }
    let load: Load = Load::new()?;
    load.keep("put", (0..SEATS).map(|seat| format!("POST /seats/{seat}/confirm/{}", customer(seat))))?;
    load.keep("range", (0..SEATS).map(|seat| format!("GET /seats/{seat}")))?;
    Ok(load)
}
