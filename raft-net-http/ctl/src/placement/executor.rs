//! Carries out a plan. Each round observes the cluster, and sends what the first steps need next.

use std::{
    collections::BTreeSet,
    panic::resume_unwind,
    thread,
    time::{Duration, Instant},
};

use raft_actor::{NodeId, shards::MAP_GROUP};
use raft_actor_client::{ClientError, Operator, changes::MembersChange};

use super::{
    layout::Layout,
    observer::Observer,
    planner::{Goal, Refusal, plan},
    step::{Next, Request, Step},
};
use crate::{
    Failure,
    groups::AT_ONCE,
    shards::is_copying,
    terminal::{can_replace_line, note, replace_line},
};

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The command gives up if nothing advances for this long.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// The command gives up sooner if its first request is refused, or a new node does not respond. The likely
/// causes are a missing permission and a wrong address.
const REFUSED_AFTER: Duration = Duration::from_secs(10);

/// Without a terminal, the command reports what it waits for at this interval.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Two commands with opposite goals would otherwise undo each other's moves forever.
const REPLANS_MAX: usize = 5;

pub(super) struct Executor<'a> {
    observer: Observer,
    goal: &'a Goal,
    json: bool,
    pending: Vec<Step>,
    done: Vec<Step>,
    replans: usize,
    /// Whether a request may have taken effect.
    has_changed: bool,
    /// The nodes that this command has added to the cluster.
    added: BTreeSet<NodeId>,
    /// What the command waits for, or its latest error.
    status: String,
    /// What the pending steps have reported. A new report, such as fewer shards to move, is progress.
    reports: BTreeSet<String>,
    advanced_at: Instant,
    reported_at: Instant,
}

impl Executor<'_> {
    pub(super) fn new(observer: Observer, goal: &Goal, steps: Vec<Step>, json: bool) -> Executor<'_> {
        Executor {
            observer,
            goal,
            json,
            pending: steps,
            done: Vec::new(),
            replans: 0,
            has_changed: false,
            added: BTreeSet::new(),
            status: String::new(),
            reports: BTreeSet::new(),
            advanced_at: Instant::now(),
            reported_at: Instant::now(),
        }
    }

    /// Returns the completed steps. They differ from the first plan if another command has interfered.
    pub(super) fn run(mut self) -> Result<Vec<Step>, Failure> {
        let outcome: Result<(), String> = self.run_rounds();
        replace_line("", self.json);
        match outcome {
            Ok(()) => Ok(self.done),
            Err(cause) if self.has_changed => Err(Failure::Incomplete {
                message: format!(
                    "{cause}\nthe plan is unfinished; keep the files of all nodes, check `raftctl status`, \
                     and repeat the command"
                ),
                is_unknown: true,
            }),
            Err(cause) => Err(Failure::Refused(format!("{cause}\nnothing was changed"))),
        }
    }

    fn run_rounds(&mut self) -> Result<(), String> {
        while !self.pending.is_empty() {
            match self.observer.observe() {
                Ok(layout) => self.round(&layout)?,
                Err(failure) => self.status = failure.to_string(),
            }
            if self.advanced_at.elapsed() > STALLED_AFTER && is_copying(self.observer.operator()) {
                self.advanced_at = Instant::now();
            } else if self.advanced_at.elapsed() > STALLED_AFTER {
                return Err(format!("no progress for {STALLED_AFTER:?}: {}", self.status));
            }
            self.show_status();
            thread::sleep(CHECK_EVERY);
        }
        Ok(())
    }

    fn round(&mut self, layout: &Layout) -> Result<(), String> {
        let first: &Step = &self.pending[0];
        let overlapping: usize = self.pending.iter().take_while(|step| first.can_overlap(step)).count();
        let mut requests: Vec<Request> = Vec::new();
        let steps: Vec<Step> = self.pending[..overlapping.clamp(1, AT_ONCE)].to_vec();
        for step in steps {
            let prefix: String = step.group().map(|group| format!("group {group}: ")).unwrap_or_default();
            match step.next(layout) {
                Next::Done => self.complete(&step),
                Next::Send(more) => {
                    self.report(match step {
                        Step::BalanceLeaders => format!("leaders left to move: {}", more.len()),
                        _ => step.to_string(),
                    });
                    requests.extend(more);
                }
                Next::Copy(progress) => {
                    (self.status, self.advanced_at) = (prefix + &progress, Instant::now())
                }
                Next::Wait(cause) if self.has_lost_new_node(&step, layout) => return Err(self.undo(&cause)),
                Next::Wait(cause) => self.report(prefix + &cause),
                Next::Replan => return self.replan(layout),
            }
        }
        requests.truncate(AT_ONCE);
        let operator: &Operator = self.observer.operator();
        let results: Vec<Result<(), ClientError>> = thread::scope(|scope| {
            let threads: Vec<_> = requests.iter().map(|it| scope.spawn(move || send(operator, it))).collect();
            threads.into_iter().map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
        });
        requests.iter().zip(results).try_for_each(|(request, result)| self.record(request, result))
    }

    fn record(&mut self, request: &Request, result: Result<(), ClientError>) -> Result<(), String> {
        let may_be_applied: bool = !matches!(
            result,
            Err(ClientError::Refused { .. }
                | ClientError::Unavailable { .. }
                | ClientError::NoResponse { .. })
        );
        self.has_changed |= may_be_applied;
        if let Request::Members(MAP_GROUP, change) = request {
            match self.goal {
                Goal::Spread(_) if may_be_applied => self.added.extend(change.learners.keys()),
                // The command may talk to a node that it has just removed, so it can't observe the result.
                Goal::Drain(_) | Goal::Resize { .. } if result.is_ok() && !change.remove.is_empty() => {
                    self.complete(&self.pending[0].clone());
                }
                _ => {}
            }
        }
        // The layout does not show whether the number of group 0 is recorded, or comes from the settings.
        if let (&Request::Size(group, voters), Ok(())) = (request, &result) {
            self.complete(&Step::RecordSize { group, voters });
        }
        let Err(error) = result else { return Ok(()) };
        self.status = error.to_string();
        let is_refused: bool = matches!(error, ClientError::Refused { .. }) && !self.has_changed;
        if is_refused && self.advanced_at.elapsed() > REFUSED_AFTER {
            Err(self.status.clone())
        } else {
            Ok(())
        }
    }

    fn complete(&mut self, step: &Step) {
        self.pending.retain(|pending| pending != step);
        self.done.push(step.clone());
        self.note(&format!("[{}/{}] {step}", self.done.len(), self.done.len() + self.pending.len()));
        self.reports.clear();
        (self.status, self.advanced_at) = (String::new(), Instant::now());
    }

    fn replan(&mut self, layout: &Layout) -> Result<(), String> {
        match plan(layout, self.goal) {
            _ if self.replans == REPLANS_MAX => {
                return Err("another command keeps changing the members; wait until it has ended".to_owned());
            }
            Ok(plan) => {
                (self.pending, self.replans) = (plan.steps, self.replans + 1);
                self.note("another command has changed the members, so this one has made a new plan");
            }
            Err(Refusal::NotNow(cause)) => self.status = cause,
            Err(Refusal::Impossible(cause)) => return Err(cause),
        }
        Ok(())
    }

    fn has_lost_new_node(&self, step: &Step, layout: &Layout) -> bool {
        matches!(step, Step::AddNodes { .. })
            && layout.map_group().obstacle.is_none()
            && self.advanced_at.elapsed() > REFUSED_AFTER
    }

    /// Removes the new nodes again, and returns the error. Only the cluster can test the address of a node,
    /// and only that of a member. Adding nodes is the first step, so nothing else has changed.
    fn undo(&mut self, cause: &str) -> String {
        let change: MembersChange =
            MembersChange { remove: self.added.iter().copied().collect(), ..MembersChange::default() };
        let request: Request = Request::Members(MAP_GROUP, Box::new(change));
        if self.done.is_empty() && !self.added.is_empty() && send(self.observer.operator(), &request).is_ok()
        {
            self.has_changed = false;
        }
        format!(
            "{cause}\nstart each new node with an empty directory, and pass the \
             address of its transport, such as its `peer_address`"
        )
    }

    fn report(&mut self, status: String) {
        if self.reports.insert(status.clone()) {
            self.advanced_at = Instant::now();
        }
        self.status = status;
    }

    fn show_status(&mut self) {
        if can_replace_line(self.json) {
            // A long line wraps, so rewriting it would fill the terminal.
            replace_line(&format!("{:.79}", self.status), self.json);
        } else if self.reported_at.elapsed() > REPORT_EVERY && !self.status.is_empty() {
            self.note(&self.status.clone());
        }
    }

    fn note(&mut self, text: &str) {
        replace_line("", self.json);
        note(text, self.json);
        self.reported_at = Instant::now();
    }
}

fn send(operator: &Operator, request: &Request) -> Result<(), ClientError> {
    match request {
        Request::Members(group, change) => {
            operator.clone().with_group(*group).change_members(change).map(drop)
        }
        Request::Size(group, voters) => {
            operator.clone().with_group(*group).want_voters(*voters as u64).map(drop)
        }
        Request::Map(change) => operator.change_shard_map(change),
        Request::Leader(group, to) => operator.clone().with_group(*group).move_leader(Some(*to)).map(drop),
    }
}
