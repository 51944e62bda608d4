//! The lines that `replay` prints.

use std::io;

use raft_actor::{
    GroupId, LogIndex, StateMachineError,
    internal::{
        Correction,
        execution::{Executed, Rehearsed, Undone, Verdict},
        offline::{ReplayFailure, Replayed, Token, Tokens, without_mark},
    },
};

use super::{
    Replay,
    executed::{self, Outcome},
    explain,
};
use crate::offline::{
    Result, correction,
    packing::{object, pack},
};

/// The fields of a line that follow its command.
type Fields = Vec<Outcome>;

impl Replay<'_> {
    /// A deadline or a hidden change shows in no output.
    pub(super) fn print_digest(&mut self, group: Option<GroupId>, hash: u64) -> Result<()> {
        let digest: Vec<u8> = pack(&format!("{hash:016x}"));
        match (&mut self.comparison, &mut self.lines) {
            (Some(comparison), _) => comparison.note_digest(group, digest),
            (None, Some(lines)) => lines.write(
                &[("group", &pack(&group)[..]), ("digest", &digest), ("digest_version", &pack(&2))]
                    [usize::from(group.is_none())..],
            )?,
            (None, None) => {}
        }
        Ok(())
    }

    /// Only a line from the log archive has a `time`.
    pub(super) fn print(
        &mut self,
        group: Option<GroupId>,
        time: Option<&[u8]>,
        Replayed { id, command, output, executed, rehearsed }: Replayed<'_>,
    ) -> Result<()> {
        if self.options.changes.is_some() {
            return Ok(());
        }
        let entry: Option<Executed<'_>> = executed.as_deref().and_then(Executed::decode);
        self.has_plain |= entry.is_none();
        // Without a comparison, only a failure can show a mistake.
        if let (Some(Rehearsed { own: Err(undone), .. }), None) = (&rehearsed, &self.comparison)
            && !matches!(undone, Undone::Conflict(_))
            && entry.is_some_and(|it| it.verdict != Verdict::Failed)
        {
            let command: Option<&[u8]> = Some(command).filter(|it| !it.is_empty());
            return Err(explain(ReplayFailure { id, command, reason: undone.cause(), differs: false }).into());
        }
        let result: Option<Fields> = match (entry, rehearsed) {
            _ if self.lines.is_none() => None,
            (Some(entry), Some(rehearsed)) => self.rehearsed_fields(id.index, entry, &rehearsed)?,
            (Some(entry), None) => match &mut self.comparison {
                Some(comparison) => comparison.pass(id.index).map(|()| None)?,
                None => Some(vec![executed::result(command, entry), ("rows", self.rows(entry.rows)?)]),
            },
            (None, _) => self.plain_fields(group, id.index, plain_result(group, command, output))?,
        };
        let (Some(result), Some(lines)) = (result, &mut self.lines) else { return Ok(()) };
        let is_fire: bool = entry.is_some() && command.is_empty();
        let (place, index) = (pack(&group), pack(&id.index));
        let subjects: Vec<(&str, Option<Vec<u8>>)> = match Correction::of_command(command) {
            Some(Correction { caller, rows, .. }) => rows
                .iter()
                .map(|row| (correction::FIELD, Some(correction::packed(Some(&caller), row))))
                .collect(),
            None => vec![("command", (!is_fire).then(|| command_value(command)))],
        };
        // Each row of a batch has a line, which would repeat the rows of all others.
        let result = result.iter().filter(|(name, _)| subjects.len() == 1 || *name != "rows");
        for (field, subject) in &subjects {
            let head = [
                ("group", group.map(|_| &place[..])),
                ("index", Some(&index)),
                ("time", time),
                (field, subject.as_deref()),
            ];
            let head = head.into_iter().filter_map(|(name, value)| Some((name, value?)));
            match lines
                .write(&Vec::from_iter(head.chain(result.clone().map(|(name, value)| (*name, &value[..])))))
            {
                Err(error) if !error.is::<io::Error>() => {
                    lines.write(&[("index", &index), ("error", &pack(&error.to_string()))])?;
                }
                written => written?,
            }
        }
        Ok(())
    }

    /// Returns `None` if a comparison finds no difference.
    fn plain_fields(
        &mut self,
        group: Option<GroupId>,
        index: LogIndex,
        own: Outcome,
    ) -> Result<Option<Fields>> {
        let Some(comparison) = &mut self.comparison else { return Ok(Some(vec![own])) };
        let earlier: Option<Outcome> = comparison.compare(group, index, &own)?;
        Ok(earlier.map(|(name, value)| vec![own, ("before", object(&[(name, Some(&value))]))]))
    }

    /// Does the same for an entry with rows. A comparison lists only those that differ.
    fn rehearsed_fields(
        &mut self,
        index: LogIndex,
        entry: Executed<'_>,
        rehearsed: &Rehearsed,
    ) -> Result<Option<Fields>> {
        let (own, logged) = (executed::own_result(rehearsed, entry), executed::result(&[], entry));
        let Some(comparison) = &mut self.comparison else {
            let rows: &[u8] = rehearsed.own.as_ref().map_or(&[], |(_, rows)| rows);
            return Ok(Some(vec![own, ("rows", self.rows(rows)?)]));
        };
        if !comparison.differs(index, rehearsed, [&own, &logged])? {
            return Ok(None);
        }
        let before =
            object(&[(logged.0, Some(&logged.1)), ("rows", Some(&self.rows(&rehearsed.logged_changes)?))]);
        let cause: Option<Outcome> = rehearsed.own.as_ref().err().map(|it| ("cause", pack(&it.cause())));
        let rows: Outcome = ("rows", self.rows(&rehearsed.own_changes)?);
        Ok(Some([own].into_iter().chain(cause).chain([rows, ("before", before)]).collect()))
    }

    #[cfg_attr(not(feature = "redb"), allow(unused_variables))]
    fn rows(&self, rows: &[u8]) -> Result<Vec<u8>> {
        match &self.data {
            #[cfg(feature = "redb")]
            Some(super::Data::Store(dump)) => executed::rows(*dump, rows),
            _ => Err("only a store logs rows".into()),
        }
    }
}

/// Returns the result of a command that this build has applied.
fn plain_result(
    group: Option<GroupId>,
    command: &[u8],
    output: Option<Result<actix_web::web::Bytes, StateMachineError>>,
) -> Outcome {
    match output {
        None => ("skipped", pack(&true)),
        Some(Err(error)) => ("error", pack(&format!("cannot encode the output: {error}"))),
        Some(Ok(output)) if let Some(it) = correction::replayed(command, &output) => correction::result(it),
        Some(Ok(output)) => {
            let output = without_mark(&output).unwrap_or_default();
            // The group and the sessions each wrap the output.
            let of_sessions = if group.is_some() { variant("Output", output) } else { Some(output) };
            let own = of_sessions.and_then(|it| variant("Output", it));
            own.map_or(("refused", output.to_vec()), |it| ("output", it.to_vec()))
        }
    }
}

/// Returns the value of an enum's variant.
fn variant<'a>(name: &str, value: &'a [u8]) -> Option<&'a [u8]> {
    let mut tokens = Tokens(value);
    (tokens.next().ok()? == Token::Map(1) && tokens.next().ok()? == Token::Str(name)).then_some(tokens.0)
}

/// A command in another encoding than MessagePack appears as bytes.
pub(super) fn command_value(command: &[u8]) -> Vec<u8> {
    if let Some(Correction { caller, rows, .. }) = Correction::of_command(command)
        && let Some(row) = rows.first()
    {
        return correction::packed(Some(&caller), row);
    }
    without_mark(command)
        .map_or_else(|| pack(&actix_web::web::Bytes::copy_from_slice(command)), <[u8]>::to_vec)
}
