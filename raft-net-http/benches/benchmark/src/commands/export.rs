//! `export`: imports and exports a map, and then one with ten times the entries.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, BufWriter, Write},
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use serde_json::json;

use crate::{Result, positive, program::Program, rounds::Rounds, table::Figures, usage};

#[derive(Args)]
pub struct Export {
    /// Use the store instead of a map in memory
    #[arg(long)]
    stored: bool,
    /// Size of the smaller map
    #[arg(long, value_parser = positive(), default_value_t = 100_000)]
    entries: u32,
    #[arg(long, value_parser = positive(), default_value_t = 128)]
    value_bytes: u32,
    /// Limit of the heap during the export, in MiB
    #[arg(long)]
    memory_max: Option<u64>,
}

impl Export {
    pub fn run(&self, rounds: Rounds) -> Result {
        let sizes = [1, 10].map(|factor| factor * u64::from(self.entries));
        rounds.compare(&sizes, async |entries| self.measure(*entries))
    }

    fn measure(&self, entries: u64) -> Result<Figures> {
        let directory = tempfile::tempdir()?;
        let (text, backup) = (directory.path().join("text"), directory.path().join("backup"));
        self.write_text(&text, entries)?;
        let import = measure(self.node(None)?.arg("import").arg(&text).arg("--out").arg(&backup))?;
        let export = measure(self.node(self.memory_max)?.arg("export").arg(&backup))?;
        if export.rows != entries {
            return Err(format!("the export has {} of {entries} entries", export.rows).into());
        }
        Ok(vec![
            ("Backup, MB".into(), fs::metadata(&backup)?.len() as f64 / 1e6),
            ("Import, s".into(), import.seconds),
            ("Import: peak memory, MiB".into(), import.memory),
            ("Export, s".into(), export.seconds),
            ("Export: peak memory, MiB".into(), export.memory),
        ])
    }

    fn write_text(&self, path: &Path, entries: u64) -> Result {
        let mut out = BufWriter::new(File::create(path)?);
        let (form, kind, name) =
            if self.stored { ("store", "table", "map") } else { ("memory", "field", "entries") };
        let head = json!({
            "format": 1, "form": form, "cluster": 1, "term": 1, "index": 1, "time": 0, "version": 1,
        });
        writeln!(out, r#"{{"export":{head}}}"#)?;
        if !self.stored {
            writeln!(out, r#"{{"state":{{"entries":{{}},"writes":0}}}}"#)?;
        }
        let value = "x".repeat(self.value_bytes as usize);
        for key in 0..entries {
            writeln!(out, r#"{{"{kind}":"{name}","key":"{key:012}","value":"{value}"}}"#)?;
        }
        writeln!(out, r#"{{"end":true}}"#)?;
        Ok(out.into_inner()?.sync_all()?)
    }

    fn node(&self, memory_max: Option<u64>) -> Result<Command> {
        let program = if self.stored { Program::Stored } else { Program::Plain };
        let mut command = Command::new("prlimit");
        command
            .args(memory_max.map(|it| format!("--data={}", it << 20)))
            .arg("--")
            .arg(program.executable()?);
        program.configure(&mut command);
        Ok(command)
    }
}

struct Run {
    seconds: f64,
    memory: f64,
    /// The printed lines that have a key.
    rows: u64,
}

fn measure(command: &mut Command) -> Result<Run> {
    let (start, mut child) = (Instant::now(), command.stdout(Stdio::piped()).spawn()?);
    let lines = BufReader::new(child.stdout.take().ok_or("the output is not a pipe")?).lines();
    let rows = thread::spawn(|| lines.map_while(|it| it.ok()).filter(|it| it.contains(r#""key":"#)).count());
    let mut memory = 0.0;
    while let Ok(peak) = usage::memory(child.id(), "VmHWM") {
        memory = peak;
        thread::sleep(Duration::from_millis(5));
    }
    if !child.wait()?.success() {
        return Err(format!("{command:?} has failed").into());
    }
    let rows = rows.join().expect("counting does not panic") as u64;
    Ok(Run { seconds: start.elapsed().as_secs_f64(), memory, rows })
}
