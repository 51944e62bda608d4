//! The command `raft-storage`, which checks and repairs the data directory of a stopped node.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use raft_actor::{
    BatchStateMachine,
    internal::{
        Correction, command_text,
        execution::{self, ChangedRows, Executed, Work},
        offline::CONFLICTED,
    },
    sessions::{SessionCommand, Sessions},
    state_machine::Witness,
    types::{LogIndex, NodeId, ShardId},
};
use raft_storage_file::{
    disk::{Disk, RealDisk},
    internal::{
        check_database,
        convert::{Direction, convert},
        inspect::{self, Damage, LogReport, Record, Report, SegmentReport, SnapshotReport, Verdict, inspect},
        repair::{Loss, repair, set_aside, skip_command},
        survivor::recover,
    },
};

/// The exit code if a directory could not be read.
const UNKNOWN: u8 = 3;

/// The option that allows `recover` to make changes. It is too long to type by accident.
const CONSENT: &str = "yes-i-know-that-writes-may-be-lost";

fn main() -> ExitCode {
    let matches = command_line().get_matches();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let mut out = io::stdout().lock();
    matches.subcommand().inspect(|(_, flags)| warn_about_other_owner(flags));
    let done = match matches.subcommand() {
        Some(("list", flags)) => list(&disk, flags, &mut out),
        Some(("verify", flags)) => verify(&disk, flags, &mut out),
        Some(("dump", flags)) => dump_all(&disk, flags, &mut out),
        Some(("repair", flags)) => repair_one(&disk, flags, &mut out),
        Some(("skip-command", flags)) => skip_one(&disk, flags, &mut out),
        Some(("set-aside", flags)) => set_one_aside(&disk, flags, &mut out),
        Some(("recover", flags)) => recover_cluster(&disk, flags, &mut out),
        Some(("convert", flags)) => convert_groups(&disk, flags, &mut out),
        _ => Ok(UNKNOWN),
    };
    match done {
        Ok(code) => ExitCode::from(code),
        // The reader of the output has closed it, for example `head`. This is not an error.
        Err(error) if error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::BrokenPipe) => {
            ExitCode::SUCCESS
        }
        Err(error) => {
            // If this message cannot be written either, the exit code still shows the error.
            let _ = writeln!(io::stderr(), "raft-storage: {error}");
            ExitCode::from(UNKNOWN)
        }
    }
}

/// New files are private, so the node can't open those that another user has created.
fn warn_about_other_owner(flags: &ArgMatches) {
    let writes: bool = ["yes", CONSENT].iter().any(|flag| matches!(flags.try_get_one(flag), Ok(Some(true))));
    if let (true, Ok(Some(directory))) = (writes, flags.try_get_one::<PathBuf>("directory"))
        && let Ok(owner) = directory.metadata().map(|metadata| metadata.uid())
        && ![0, rustix::process::geteuid().as_raw()].contains(&owner)
    {
        let advice: String = format!("afterwards, run `chown -R {owner}` on it, or the node can't start");
        let _ = writeln!(io::stderr(), "raft-storage: the directory belongs to another user; {advice}");
    }
}

type Failed = Box<dyn std::error::Error>;

/// Creates a subcommand. Each one takes a directory.
fn subcommand(name: &'static str, about: &'static str) -> Command {
    let directory =
        Arg::new("directory").required(true).value_parser(value_parser!(PathBuf)).value_name("DIR");
    Command::new(name)
        .about(about)
        .arg(directory.help("Data directory of the node, or only its log or its snapshots"))
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

pub(crate) fn command_line() -> Command {
    let yes =
        || switch("yes", "Make the changes. Without this option, the command only shows what it would do");
    let json = || switch("json", "Print JSON, one value per line");
    Command::new("raft-storage")
        .about("Check and repair the data directory of a stopped node")
        .after_help("Only commands with an option that begins with `--yes` change anything")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(subcommand("list", "Show the owner, the term, and each file of a directory").arg(json()))
        .subcommand(
            subcommand("verify", "Check every file of a directory")
                .after_help("Exit codes: 0 valid, 1 unfinished last write, 2 damaged, 3 could not check")
                .arg(json()),
        )
        .subcommand(
            subcommand("dump", "Print every frame and entry of the log")
                .after_help("Exit codes: 0 valid, 2 damaged, 3 could not read")
                .arg(json()),
        )
        .subcommand(
            subcommand("repair", "Keep the valid part of a damaged directory. The leader sends the rest")
                .after_help("If entries may be lost, the node does not vote until its log is complete again")
                .arg(yes()),
        )
        .subcommand(
            subcommand(
                "skip-command",
                "Replace a command that no version of the application can apply with a no-op",
            )
            .after_help(
                "Stop all nodes, run this on each of them, and only then start them. A node that applies the \
                 command, or has applied it before, ends up with different data",
            )
            .arg(
                Arg::new("index")
                    .long("index")
                    .required(true)
                    .value_parser(value_parser!(u64))
                    .help("Index of the command in the log, from the error message of the stopped node"),
            )
            .arg(yes()),
        )
        .subcommand(
            subcommand("set-aside", "Rename a damaged directory, so that a new node can start in its place")
                .arg(yes()),
        )
        .subcommand(recover_command())
        .subcommand(convert_command().arg(yes()))
}

fn convert_command() -> Command {
    let about: &str = "Move the groups of a sharded node into one shared log, or give each a log of its own";
    let to: Arg = Arg::new("to").long("to").required(true).value_parser(["shared", "separate"]);
    subcommand("convert", about)
        .mut_arg("directory", |directory| directory.help("Data directory of the node"))
        .after_help("You can interrupt this command and run it again. The node also starts in between")
        .arg(to.help("`shared` is faster. With `separate`, each group has its own thread and fsync"))
}

fn recover_command() -> Command {
    let command = subcommand(
        "recover",
        "Rebuild the cluster from one node if the majority of its nodes is lost forever. Acknowledged writes \
         can be lost",
    );
    command
        .arg(switch(CONSENT, "Make the changes. Without this option, the command only shows the directory"))
}

fn folder(flags: &ArgMatches) -> &Path {
    flags.get_one::<PathBuf>("directory").map_or(Path::new("."), PathBuf::as_path)
}

fn list(disk: &Arc<dyn Disk>, flags: &ArgMatches, out: &mut dyn Write) -> Result<u8, Failed> {
    let report = inspect(disk, folder(flags))?;
    if flags.get_flag("json") {
        return print_json(&report, out).map(|()| 0);
    }
    for log in &report.logs {
        print_log(log, out)?;
    }
    for snapshot in &report.snapshots {
        print_snapshot(snapshot, out)?;
    }
    Ok(0)
}

fn print_json(value: &impl serde::Serialize, out: &mut dyn Write) -> Result<(), Failed> {
    serde_json::to_writer(&mut *out, value).map_err(io::Error::from)?;
    Ok(writeln!(out)?)
}

fn print_log(log: &LogReport, out: &mut dyn Write) -> io::Result<()> {
    write!(out, "log {}", log.folder.display())?;
    if let Some(owner) = &log.owner {
        write!(out, ", node {} of cluster {}", owner.node_id, owner.cluster_id)?;
    }
    writeln!(out)?;
    if let Some(content) = &log.content {
        let vote =
            content.hard_state.voted_for.map_or("no vote".to_owned(), |node| format!("vote for node {node}"));
        writeln!(out, "  term {}, {vote}", content.hard_state.term)?;
        if let Some(fence) = content.hard_state.fence {
            writeln!(out, "  fenced: does not vote until its log has an entry from a term after {fence}")?;
        }
        writeln!(out, "  entries after {} up to {}", content.purged, content.last)?;
    }
    for segment in &log.segments {
        print_segment(segment, out)?;
    }
    for change in &log.changes {
        writeln!(out, "  the node will {change} when it starts")?;
    }
    print_verdict(&log.verdict, out)
}

fn print_segment(segment: &SegmentReport, out: &mut dyn Write) -> io::Result<()> {
    let name = segment.file.file_name().unwrap_or_default().to_string_lossy();
    if let Some(why) = &segment.unreadable {
        return writeln!(out, "  {name}  {why}");
    }
    let sealed = if segment.sealed { "sealed" } else { "open" };
    let SegmentReport { bytes, frames, entries, .. } = segment;
    writeln!(out, "  {name}  {bytes} bytes, {frames} frames, {entries} entries, {sealed}")?;
    for Damage { offset, bytes, what, first_lost, last_lost, .. } in &segment.damaged {
        let lost = match last_lost {
            Some(last) if last < first_lost => "no entries lost".to_owned(),
            Some(last) => format!("entries {first_lost} to {last} may be lost"),
            None => format!("entries from {first_lost} on may be lost"),
        };
        writeln!(out, "    at offset {offset}, {bytes} bytes: {what}; {lost}")?;
    }
    Ok(())
}

fn print_snapshot(snapshot: &SnapshotReport, out: &mut dyn Write) -> io::Result<()> {
    write!(out, "snapshot {}", snapshot.file.display())?;
    if let Some(owner) = &snapshot.owner {
        write!(out, ", node {} of cluster {}", owner.node_id, owner.cluster_id)?;
    }
    if let Some(last) = &snapshot.last {
        write!(out, ", up to {last}, {} bytes", snapshot.size_bytes)?;
    }
    writeln!(out)?;
    print_verdict(&snapshot.verdict, out)
}

fn print_verdict(verdict: &Verdict, out: &mut dyn Write) -> io::Result<()> {
    match verdict {
        Verdict::Valid => writeln!(out, "  valid"),
        Verdict::Unfinished => writeln!(out, "  unfinished: the node completes it or creates it again"),
        Verdict::Torn { file, offset, bytes } => writeln!(
            out,
            "  unfinished last write: {} at offset {offset}, {bytes} bytes; the node removes it",
            file.display()
        ),
        Verdict::Damaged { file, offset, detail } => {
            writeln!(out, "  damaged: {} at offset {offset}: {detail}", file.display())
        }
        Verdict::Unknown { detail } => writeln!(out, "  could not check: {detail}"),
        _ => Ok(()),
    }
}

fn verify(disk: &Arc<dyn Disk>, flags: &ArgMatches, out: &mut dyn Write) -> Result<u8, Failed> {
    let report: Report = inspect(disk, folder(flags))?;
    let database = check_database(disk, folder(flags), &report);
    let verdicts = database.iter().map(|(_, verdict)| verdict.clone()).chain([report.verdict()]);
    let worst = verdicts.max_by_key(Verdict::exit_code).unwrap_or(Verdict::Valid);
    if flags.get_flag("json") {
        print_json(&worst, out)?;
        return Ok(worst.exit_code());
    }
    for log in &report.logs {
        writeln!(out, "log {}", log.folder.display())?;
        print_verdict(&log.verdict, out)?;
    }
    for snapshot in &report.snapshots {
        writeln!(out, "snapshot {}", snapshot.file.display())?;
        print_verdict(&snapshot.verdict, out)?;
    }
    if let Some((path, verdict)) = &database {
        writeln!(out, "database {}", path.display())?;
        print_verdict(verdict, out)?;
    }
    Ok(worst.exit_code())
}

fn dump_all(disk: &Arc<dyn Disk>, flags: &ArgMatches, out: &mut dyn Write) -> Result<u8, Failed> {
    let json = flags.get_flag("json");
    let mut code = 0;
    let mut written = Ok(());
    inspect::dump(disk, folder(flags), &mut |record, command| {
        if let Record::Damage { .. } = record {
            code = Verdict::Damaged { file: PathBuf::new(), offset: 0, detail: String::new() }.exit_code();
        }
        if written.is_ok() {
            written = if json {
                print_json(&record, out)
            } else {
                print_record(&record, command, out).map_err(Failed::from)
            };
        }
    })?;
    written.map(|()| code)
}

/// Returns a MessagePack command as text. The log does not say whether the headers of a session and a shard
/// come first, so this tries each layout, and returns `None` unless exactly one fits.
fn readable(entry: &[u8]) -> Option<String> {
    let in_session = |bytes| match postcard::take_from_bytes(bytes).ok()? {
        (SessionCommand::WithoutSession(()) | SessionCommand::InSession { .. }, rest) => command_text(rest),
        _ => None,
    };
    // A write is the first variant of a data group's commands.
    let in_shard = match postcard::take_from_bytes::<(u32, ShardId)>(entry) {
        Ok(((0, shard), rest)) => in_session(rest).map(|text| format!("for shard {shard}: {text}")),
        _ => None,
    };
    let mut texts = [command_text(entry), in_session(entry), in_shard].into_iter().flatten();
    texts.next().filter(|_| texts.next().is_none())
}

/// Describes the work of an executed entry, its result, and the number of changed rows in each table.
fn describe_executed(entry: &[u8]) -> Option<String> {
    let entry: Executed<'_> = Executed::decode(entry)?;
    let work: String = match entry.work {
        Work::Request => describe_request(entry),
        Work::Catalog => "tick for the catalog".to_owned(),
        Work::Step => "tick for a fill or a drop".to_owned(),
        Work::Fire => "tick for `fire`".to_owned(),
        Work::DueKey => "tick for a due key".to_owned(),
        Work::Time => "tick for the time".to_owned(),
    };
    let (mut rows, mut counts): (ChangedRows<'_>, BTreeMap<String, u64>) =
        (ChangedRows::new(entry.rows), BTreeMap::new());
    while let Some((key, _)) = rows.next_row().ok()? {
        let table: String = match &*String::from_utf8_lossy(key.split(|byte| *byte == 0).next()?) {
            "\u{10FFFE}1" => "the catalog".to_owned(),
            "\u{10FFFE}due1" => "the order of the schedules".to_owned(),
            "\u{10FFFF}" => "the capacities".to_owned(),
            name => format!("{name:?}"),
        };
        *counts.entry(table).or_default() += 1;
    }
    let counts: Vec<String> = counts.iter().map(|(table, count)| format!("{count} in {table}")).collect();
    Some(format!("{work}; rows: {}", if counts.is_empty() { "none".to_owned() } else { counts.join(", ") }))
}

fn describe_request(Executed { verdict, request, output, .. }: Executed<'_>) -> String {
    // The head of a request is the same for every state machine.
    let command: Option<&[u8]> = (Sessions::<Witness>::INFO.application_part)(request);
    let text = |bytes: &[u8]| command_text(bytes).unwrap_or_else(|| format!("of {} bytes", bytes.len()));
    let correction: Option<Correction> = Correction::of_command(request);
    let subject: String = match (&correction, command.filter(|it| !it.is_empty())) {
        (Some(correction), _) => {
            let tables: Vec<String> = correction.counts().keys().map(|it| format!("{it:?}")).collect();
            format!("correction of {}", tables.join(", "))
        }
        (None, Some(command)) => format!("command {}", text(command)),
        (None, None) => "request for a session, a key or an outbox".to_owned(),
    };
    let result: String = match verdict {
        execution::Verdict::NotRun => "not run".to_owned(),
        execution::Verdict::Failed if output == CONFLICTED => "conflict".to_owned(),
        execution::Verdict::Failed => "failed".to_owned(),
        execution::Verdict::Applied if correction.is_some() || command.is_none() => return subject,
        execution::Verdict::Applied if output.is_empty() => "output not logged".to_owned(),
        execution::Verdict::Applied => format!("output {}", text(output)),
    };
    format!("{subject}; {result}")
}

fn print_record(record: &Record, command: Option<&[u8]>, out: &mut dyn Write) -> io::Result<()> {
    match record {
        Record::Frame { file, offset, number, kind, first_index, entries, .. } => {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            writeln!(out, "{name} {offset}: frame {number}, {kind}, {entries} entries from {first_index} on")
        }
        Record::Entry { index, term, kind, payload, .. } => {
            let text = command.and_then(if *kind == "executed" { describe_executed } else { readable });
            writeln!(out, "  {index}@{term} {kind} {}", text.as_ref().unwrap_or(payload))
        }
        Record::Group { group, hard_state, purged, last, .. } => {
            writeln!(out, " group {group}, term {}, entries after {purged} up to {last}", hard_state.term)
        }
        Record::Damage { file, offset, bytes, what } => {
            writeln!(out, "{} {offset}: {bytes} bytes are damaged: {what}", file.display())
        }
        _ => Ok(()),
    }
}

fn repair_one(disk: &Arc<dyn Disk>, flags: &ArgMatches, out: &mut dyn Write) -> Result<u8, Failed> {
    let (folder, really) = (folder(flags), flags.get_flag("yes"));
    let report: Report = inspect(disk, folder)?;
    if let Some((path, Verdict::Damaged { detail, .. })) = check_database(disk, folder, &report) {
        let problem = format!("{} is damaged, and this command can't repair it: {detail}", path.display());
        if !matches!(report.verdict(), Verdict::Damaged { .. }) {
            return Err(problem.into());
        }
        writeln!(out, "{problem}")?;
    }
    let done = repair(disk, folder, really)?;
    print_verdict(&done.why, out)?;
    let (is, are) = if really { ("is", "are") } else { ("would be", "would be") };
    for path in &done.put_aside {
        writeln!(out, "{} {is} the new name of an old file", path.display())?;
    }
    let (purged, last) = done.kept;
    if !done.is_shared_log {
        writeln!(out, "entries after {purged} up to {last} {are} kept")?;
    }
    for Loss { folder, kept, last_known, .. } in &done.losses {
        let folder = folder.display();
        match kept < last_known {
            true => {
                writeln!(out, "{folder} has lost the entries from {} to at least {last_known}", kept.next())?
            }
            false => writeln!(out, "{folder} may have lost a vote, or entries after {kept}")?,
        }
    }
    match done.hard_state.fence {
        _ if done.losses.is_empty() => writeln!(out, "no vote and no entry is lost")?,
        Some(fence) if !done.is_shared_log => writeln!(
            out,
            "the node {is} fenced, in term {}: it does not vote until its log has an entry from a term after \
             {fence}",
            done.hard_state.term
        )?,
        _ => {
            writeln!(out, "these groups {are} fenced: the node does not vote in them until it has caught up")?
        }
    }
    match really {
        true => print_next_step(&done.losses, out)?,
        false => writeln!(out, "nothing was changed; add `--yes` to do it")?,
    }
    Ok(0)
}

fn print_next_step(losses: &[Loss], out: &mut dyn Write) -> io::Result<()> {
    if losses.is_empty() {
        return writeln!(out, "next: start the node as usual");
    }
    writeln!(out, "next: start the node as usual; its status shows when the fence is gone")?;
    writeln!(
        out,
        "if the other voters can never form a quorum, recover from the node with the newest last entry"
    )?;
    writeln!(out, "if this node is the only voter, restore a backup, or accept the loss:")?;
    for Loss { folder, kept, .. } in losses {
        match kept.0 {
            0 => writeln!(out, "  {} has no entries left, so only a backup helps", folder.display())?,
            _ => writeln!(out, "  raft-storage recover {} --{CONSENT}", folder.display())?,
        }
    }
    let is_group =
        |loss: &Loss| loss.folder.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"group"));
    if losses.iter().any(is_group) {
        writeln!(
            out,
            "warning: in a sharded cluster, the lost entries may have moved shards; when all groups have a \
             leader, repeat any lost `raftctl shard join` or `leave`, and follow `raftctl health`"
        )?;
    }
    Ok(())
}

fn set_one_aside(disk: &Arc<dyn Disk>, flags: &ArgMatches, out: &mut dyn Write) -> Result<u8, Failed> {
    let (folder, really) = (folder(flags), flags.get_flag("yes"));
    let done = set_aside(disk, folder, really)?;
    print_verdict(&done.why, out)?;
    if !really {
        writeln!(
            out,
            "{} would be renamed to {}; nothing was changed; add `--yes` to do it",
            folder.display(),
            done.folder.display()
        )?;
        return Ok(0);
    }
    writeln!(out, "{} is now {}", folder.display(), done.folder.display())?;
    writeln!(
        out,
        "next: remove the node from the cluster, start a node with another id in its place, and add that as \
         a learner"
    )?;
    if !done.id_is_remembered {
        writeln!(
            out,
            "the old node id cannot be read; make sure that no node starts here with it before it is removed \
             from the cluster"
        )?;
    }
    Ok(0)
}

fn skip_one(disk: &Arc<dyn Disk>, flags: &ArgMatches, out: &mut dyn Write) -> Result<u8, Failed> {
    let (folder, really) = (folder(flags), flags.get_flag("yes"));
    let index = LogIndex(flags.get_one("index").copied().unwrap_or_default());
    let skipped = skip_command(disk, folder, index, really)?;
    let begin: String = skipped.command.iter().take(32).map(|byte| format!("{byte:02x}")).collect();
    let more = if skipped.command.len() > 32 { "..." } else { "" };
    let (id, bytes) = (skipped.id, skipped.command.len());
    let text = readable(&skipped.command).unwrap_or_else(|| format!("{begin}{more}"));
    writeln!(out, "the command at {id} has {bytes} bytes: {text}")?;
    if skipped.was_applied {
        writeln!(
            out,
            "warning: this node has already applied the command, so skipping it can lose an acknowledged \
             write and make the replicas diverge; check the index and the directory"
        )?;
    }
    match really {
        true => writeln!(out, "it is now a no-op")?,
        false => writeln!(out, "it would become a no-op; nothing was changed; add `--yes` to do it")?,
    }
    writeln!(
        out,
        "do the same on every node of the cluster before you start any of them; otherwise, their data will \
         differ"
    )?;
    Ok(0)
}

fn convert_groups(disk: &Arc<dyn Disk>, flags: &ArgMatches, out: &mut dyn Write) -> Result<u8, Failed> {
    let (direction, place): (Direction, &str) = match flags.get_one::<String>("to").map(String::as_str) {
        Some("shared") => (Direction::ToShared, "in the shared log"),
        _ => (Direction::ToSeparate, "in a log of its own"),
    };
    let really: bool = flags.get_flag("yes");
    let groups = convert(disk, folder(flags), direction, really)?;
    for group in &groups {
        writeln!(out, "group {group} {} {place}", if really { "is now" } else { "would be" })?;
    }
    match (groups.is_empty(), really) {
        (true, _) => writeln!(out, "every group is already {place}")?,
        (false, true) => writeln!(out, "next: start the node as usual")?,
        (false, false) => writeln!(out, "nothing was changed; add `--yes` to do it")?,
    }
    Ok(0)
}

/// Refuses a store that only another node could rebuild, because a recovered node is alone.
fn check_own_state(disk: &Arc<dyn Disk>, data: &Path) -> Result<(), Failed> {
    let report = inspect(disk, data)?;
    let purged = report.logs.iter().find_map(|log| log.content).map(|log| log.purged).unwrap_or_default();
    if purged.index.0 == 0 || report.snapshots.iter().any(|it| it.size_bytes > 0 && it.last >= Some(purged)) {
        return Ok(());
    }
    let (path, problem) = match check_database(disk, data, &report) {
        Some((path, Verdict::Damaged { .. })) => (path, "is missing, damaged or too old".to_owned()),
        Some((path, Verdict::Unknown { detail })) => (path, format!("is unreadable ({detail})")),
        _ => return Ok(()),
    };
    let advice = "check its volume, recover another node, or restore a backup";
    Err(format!("{} {problem}, and the log can't rebuild it; {advice}", path.display()).into())
}

fn recover_cluster(disk: &Arc<dyn Disk>, flags: &ArgMatches, out: &mut dyn Write) -> Result<u8, Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut survivor = runtime.block_on(recover(folder(flags), false))?;
    check_own_state(disk, folder(flags))?;
    if flags.get_flag(CONSENT) {
        survivor = runtime.block_on(recover(folder(flags), true))?;
    }
    let (node, members) = (survivor.owner.node_id, &survivor.membership);
    let list = |nodes: BTreeSet<NodeId>| {
        let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        if nodes.is_empty() { "none".to_owned() } else { nodes.join(", ") }
    };
    writeln!(out, "node {node} of cluster {}", survivor.owner.cluster_id)?;
    writeln!(out, "  last entry:   {} (index@term)", survivor.last_log_id)?;
    writeln!(out, "  committed:    at least {}", survivor.committed)?;
    writeln!(out, "  term:         {}", survivor.term)?;
    writeln!(out, "  voters:       {}", list(members.voters()))?;
    writeln!(out, "  learners:     {}\n", list(members.learners()))?;
    if members.is_witness(node) && survivor.new_cluster_from.is_none() {
        writeln!(out, "This node is a witness. Once it has compacted its log, it can't be recovered.\n")?;
    }
    if let Some(lost) = survivor.lost_entry {
        writeln!(
            out,
            "The node had applied entry {lost}, but its log has lost the entries after {}. A new cluster\n\
             from this node lacks their writes. Another node or a backup may have them.\n",
            survivor.last_log_id
        )?;
    }
    match survivor.new_cluster_from {
        Some(log_id) => writeln!(
            out,
            "Done. From entry {log_id} on, node {node} is the only member of the cluster, or of this group.\n\
             Never start the other old nodes with their old copy of this directory.\n\n\
             - Without shards, start this node with its usual command. Once it serves reads, delete the\n  \
             old copies, and add the other nodes as new nodes.\n\
             - With shards, delete nothing yet, because other nodes may have the only copies of other\n  \
             groups. If group 0 has lost its quorum, follow \"Continue the cluster from one node\" in the\n  \
             book. Otherwise, follow \"Continue a data group from a survivor\"."
        )?,
        None => writeln!(
            out,
            "Nothing was changed. If you can start a majority of the voters with their data, do that\n\
             instead: then nothing is lost. Otherwise, look at the data directory of every remaining node.\n\
             Choose the one whose last entry has the highest term, and among those the highest index.\n\
             With shards, first choose a procedure in \"Recover from a lost majority\" in the book.\n\n\
             To turn that node into a new cluster, add --{CONSENT}.\n\
             This has consequences:\n\
             - Acknowledged writes that this directory does not contain are lost for good.\n\
             - Entries in it that were never committed become committed.\n\
             - The other nodes must never run with their old copy of this directory again."
        )?,
    }
    Ok(0)
}
