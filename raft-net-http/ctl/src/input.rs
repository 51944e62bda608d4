//! Reads the rows in a file, with the reader of `import`.

use std::{fs::File, io, path::Path};

use raft_actor_client::internal::{VisitObject, read_objects};

use crate::Failure;

/// `-` is standard input.
pub(crate) fn read_file(path: &Path, visit: VisitObject<'_, String>) -> Result<(), Failure> {
    let read: Result<(), String> = match path == "-" {
        true => read_objects(&mut io::stdin().lock(), visit),
        false => File::open(path)
            .map_err(|it| format!("cannot read the file: {it}"))
            .and_then(|mut file| read_objects(&mut file, visit)),
    };
    read.map_err(|cause| Failure::Refused(format!("{}: {cause}", path.display())))
}
