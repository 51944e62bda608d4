//! The chores that work on files: a backup, its export and import, and a replay of the log archive.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader},
    path::{Path, PathBuf},
    process::Command,
};

use crate::{Result, chores::timed, cluster::Cluster, table::Figures};

/// Waits for the scheduled backup with which the log archive begins.
pub fn first_backup(cluster: &Cluster, backups: &Path) -> Result<PathBuf> {
    cluster.retry(|| {
        let mut files = fs::read_dir(backups)?.flatten().map(|file| file.path());
        Ok(files.find(|it| it.extension().is_some_and(|it| it == "backup")).ok_or("there is no backup")?)
    })
}

/// Stops the nodes. Fails unless the export has `rows` events, and the replay reaches the same number.
pub fn measure(cluster: &mut Cluster, first_backup: &Path, rows: u32) -> Result<Figures> {
    let [saved, text, imported, replayed, replayed_text] =
        ["saved", "text", "imported", "replayed", "replayed-text"].map(|name| cluster.processes.path(name));
    let backup = timed(|| {
        let mut file = File::create(&saved)?;
        io::copy(&mut cluster.operator().backup(false)?, &mut file)?;
        Ok(file.sync_all()?)
    })?;
    // A clean stop saves the rest of the archive.
    cluster.stop_voters()?;
    let run = |subcommand: &str, input: &[&Path], out: &Path| {
        let mut command = Command::new(cluster.program.executable()?);
        command.arg(subcommand).args(input).arg("--out").arg(out);
        timed(|| match command.output()? {
            output if output.status.success() => Ok(()),
            output => Err(format!("{command:?} has failed: {}", output.stderr.escape_ascii()).into()),
        })
    };
    let backups = first_backup.parent().ok_or("the backup has no directory")?;
    let figures = vec![
        ("Backup, s".into(), backup),
        ("Export, s".into(), run("export", &[&saved], &text)?),
        ("Import, s".into(), run("import", &[&text], &imported)?),
        ("Replay, s".into(), run("replay", &[backups, Path::new("--from"), first_backup], &replayed)?),
        ("Size of the backup, MB".into(), fs::metadata(&saved)?.len() as f64 / 1e6),
    ];
    run("export", &[&replayed], &replayed_text)?;
    check_rows(&text, rows).and(check_rows(&replayed_text, rows)).map(|()| figures)
}

fn check_rows(export: &Path, rows: u32) -> Result {
    let lines = BufReader::new(File::open(export)?).lines().map_while(|line| line.ok());
    match lines.filter(|line| line.contains(r#""subject":"#)).count() {
        count if count == rows as usize => Ok(()),
        count => Err(format!("{} has {count} of {rows} events", export.display()).into()),
    }
}
