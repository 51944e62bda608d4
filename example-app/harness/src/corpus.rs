//! Runs a fuzz target on its corpus, as a test. The inputs are all files of the corpus and damaged variants
//! of them: with one byte changed or removed, or with the end cut off.

use std::{fs, path::Path};

/// The maximum number of positions at which a file is damaged. They are evenly distributed.
const PLACES_MAX: usize = 400;

/// Passes every file in `folder` and many damaged variants to `target`, which does the checks.
pub fn run(folder: impl AsRef<Path>, target: fn(&[u8])) {
    let folder = folder.as_ref();
    let files = fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut runs = 0;
    for file in files {
        let path = file.expect("the directory can be read").path();
        let bytes = fs::read(&path).expect("the file can be read");
        println!("{}", path.display());
        target(&bytes);
        for at in (0..bytes.len()).step_by(bytes.len() / PLACES_MAX + 1) {
            let mut turned = bytes.clone();
            turned[at] ^= 1 << (at % 8);
            target(&turned);
            turned[at] = 0xff;
            target(&turned);
            target(&bytes[..at]);
            let mut without = bytes.clone();
            without.remove(at);
            target(&without);
            runs += 4;
        }
    }
    println!("{}: {runs} runs", folder.display());
    assert!(runs > 100, "{} contains enough inputs for more than 100 runs", folder.display());
}
