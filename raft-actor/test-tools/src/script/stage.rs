//! Executes the commands of a script on a cluster of cores.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    Events, Frame,
    notation::{Problem, read_change, read_mail, read_node, read_number},
    prepare::{self, Settings},
    trace::{is_loud, show_event, show_log, show_machine, show_status},
};
use crate::bare_cores::{BareCores, Disk, Mail};
use raft_actor::{
    core::Input,
    internal::notation::{show_mail, show_members},
    membership::Membership,
    message::ReadId,
    types::{LogIndex, NodeId},
};

/// If a cluster is still busy after this many steps, it will never become idle.
const STEPS_MAX: usize = 20_000;

type Link = (NodeId, NodeId);

/// The state of a running script.
#[derive(Default)]
pub(super) struct Stage {
    play: Option<Play>,
    /// The frames that `frame` commands have created.
    pub(super) frames: Vec<Frame>,
    /// The commands since the last frame. Their events are in `events`.
    commands: Vec<String>,
    events: Events,
}

struct Play {
    cores: BareCores,
    base: Membership,
    settings: Settings,
    /// The number of requested membership changes.
    changes: u64,
    held_links: BTreeSet<Link>,
    held_disks: BTreeSet<NodeId>,
    /// Copies of disks for the command `put-back`.
    copies: BTreeMap<NodeId, Disk>,
}

fn link(text: &str) -> Result<Link, Problem> {
    let (from, to) = text.split_once('>').ok_or_else(|| format!("`{text}` is not a link; write n1>n2"))?;
    Ok((read_node(from)?, read_node(to)?))
}

impl Stage {
    /// Executes a command and returns its results, one per line.
    pub(super) fn command(&mut self, command: &str) -> Result<Vec<String>, Problem> {
        let (is_quiet, command) =
            command.strip_prefix("quietly ").map_or((false, command), |command| (true, command));
        let words: Vec<&str> = command.split_whitespace().collect();
        let (name, words) = words.split_first().ok_or("the command is empty")?;
        if *name == "cluster" {
            let (cores, base, settings) = prepare::cluster(words)?;
            let (held_links, held_disks, copies) = Default::default();
            self.play = Some(Play { cores, base, settings, changes: 0, held_links, held_disks, copies });
            return Ok(Vec::new());
        }
        let play = self.play.as_mut().ok_or("a script must begin with `cluster`")?;
        if *name == "frame" {
            let caption = words.join(" ");
            if caption.is_empty() {
                return Err("a frame needs a caption: `frame Node 1 leads.`".to_owned());
            }
            let (commands, events) = (std::mem::take(&mut self.commands), std::mem::take(&mut self.events));
            let cores = play.cores.clone();
            self.frames.push(Frame { caption, cores, commands, events });
            return Ok(Vec::new());
        }
        if !is_quiet {
            self.commands.push(command.to_owned());
        }
        if let Some(seen) = play.look(name, words)? {
            return Ok(seen);
        }
        if *name == "receive" {
            let mail = read_mail(command.trim_start_matches("receive").trim())?;
            play.running(mail.to)?;
            let Mail { from, identity, to, message } = mail;
            play.cores.input(to, Input::Receive { from, identity, message })?;
        } else if !(play.act(name, words)?
            || play.mail(name, words)?
            || play.break_node(name, words)?
            || play.arrange(name, words)?)
        {
            return Err(format!("unknown command `{name}`"));
        }
        let events = std::mem::take(&mut play.cores.events);
        let events = events.into_iter().filter(|(_, event)| !is_quiet || is_loud(event));
        let events: Events = events.collect();
        let shown: Vec<String> = events.iter().filter_map(|(node, event)| show_event(*node, event)).collect();
        self.events.extend(events);
        let is_complete = !shown.is_empty() || is_quiet || SILENT.contains(name);
        Ok(if is_complete { shown } else { vec!["(nothing)".to_owned()] })
    }
}

/// Commands that usually have no immediate result. For these, an empty result is not shown as `(nothing)`.
const SILENT: &[&str] = &[
    "wait",
    "drop",
    "duplicate",
    "delay",
    "hold",
    "release",
    "cut",
    "isolate",
    "heal",
    "crash",
    "tear",
    "copy",
    "put-back",
    "restart",
    "upgrade",
    "disk",
    "damage",
    "join",
    "stall",
];

impl Play {
    fn known(&self, text: &str) -> Result<NodeId, Problem> {
        let node = read_node(text)?;
        let is_known = self.cores.nodes().contains_key(&node);
        if is_known { Ok(node) } else { Err(format!("the cluster has no node n{node}")) }
    }

    fn running(&self, node: NodeId) -> Result<NodeId, Problem> {
        let is_running = self.cores.raft(node).is_some();
        if is_running { Ok(node) } else { Err(format!("n{node} is not running")) }
    }

    fn down(&self, text: &str) -> Result<NodeId, Problem> {
        let node = self.known(text)?;
        let is_running = self.cores.raft(node).is_some();
        if is_running { Err(format!("n{node} is running; crash it first")) } else { Ok(node) }
    }

    /// Parses the first word as a running node.
    fn node(&self, words: &[&str]) -> Result<NodeId, Problem> {
        let word = words.first().ok_or("the node is missing; write n1")?;
        self.known(word).and_then(|node| self.running(node))
    }

    fn named(&self, words: &[&str]) -> Result<Vec<NodeId>, Problem> {
        if words.is_empty() {
            return Ok(self.cores.nodes().keys().copied().collect());
        }
        words.iter().map(|word| self.known(word)).collect()
    }

    /// Executes commands that only show the state of the cluster.
    fn look(&self, name: &str, words: &[&str]) -> Result<Option<Vec<String>>, Problem> {
        let now = self.cores.now;
        let nodes = || self.named(words);
        Ok(Some(match name {
            "status" => {
                let shown =
                    nodes()?.into_iter().map(|id| show_status(id, &self.cores.nodes()[&id], &self.base, now));
                shown.flatten().collect()
            }
            "log" => nodes()?.into_iter().map(|id| show_log(id, &self.cores.nodes()[&id])).collect(),
            "state" => nodes()?.into_iter().map(|id| show_machine(id, &self.cores.nodes()[&id])).collect(),
            "timer" => {
                let running =
                    nodes()?.into_iter().filter_map(|id| self.cores.raft(id).map(|raft| (id, raft)));
                let left = running.map(|(id, raft)| (id, raft.deadline().since(now).as_millis()));
                left.map(|(id, left)| format!("n{id} is due in {left} ms")).collect()
            }
            "roles" => {
                let status = self.cores.leader().ok_or("no node leads")?.status(now);
                let wait = status.repair_waits.map(|it| format!(", and waits {it}")).unwrap_or_default();
                vec![format!("n{} leads {}{wait}", status.id, show_members(&status.membership))]
            }
            "wire" => {
                let mails = self.cores.wire.iter();
                let shown: Vec<String> =
                    mails.map(|mail| show_mail(mail.from, mail.to, &mail.message)).collect();
                if shown.is_empty() { vec!["(nothing)".to_owned()] } else { shown }
            }
            _ => return Ok(None),
        }))
    }

    /// Executes commands that pass an input to a core or move the clock.
    fn act(&mut self, name: &str, words: &[&str]) -> Result<bool, Problem> {
        let rest = words.get(1..).unwrap_or_default();
        let input = match name {
            "campaign" => Input::StartElection,
            "tick" => Input::Tick,
            "propose" if !rest.is_empty() => {
                let commands = rest.iter().map(|command| Bytes::from((*command).to_owned())).collect();
                Input::Propose { commands }
            }
            "propose" => return Err("the entry is missing: `propose n1 x`".to_owned()),
            "read" => {
                let number = rest.first().ok_or("the number of the read is missing: `read n1 7`")?;
                let id = ReadId(read_number(number)?);
                match rest.get(1..).unwrap_or_default() {
                    [] => Input::Read { id },
                    ["lease"] => Input::LeaseRead { id },
                    ["within", bound] => Input::ReadWithin { id, bound: prepare::duration(bound)? },
                    _ => {
                        return Err(
                            "write `read n1 7`, `read n1 7 lease` or `read n1 7 within 500ms`".to_owned()
                        );
                    }
                }
            }
            "input" => serde_json::from_str(&rest.join(" "))
                .map_err(|error| format!("the input is not written as in a trace: {error}"))?,
            "snapshot" => Input::TakeSnapshot,
            "change" => {
                self.changes += 1;
                Input::ChangeMembership { id: self.changes, change: read_change(&rest.join(" "))? }
            }
            "transfer" => Input::Transfer { to: rest.first().map(|node| read_node(node)).transpose()? },
            "unreachable" | "exited" => {
                let peer = rest.first().ok_or_else(|| format!("the peer is missing: `{name} n1 n2`"))?;
                let peer = read_node(peer)?;
                if name == "exited" { Input::PeerExited { peer } } else { Input::PeerDisconnected { peer } }
            }
            "wait" | "pass" => {
                let duration =
                    prepare::duration(words.first().ok_or("the duration is missing: `pass 300ms`")?)?;
                let end = self.cores.now.after(duration);
                while name == "pass"
                    && let Some((due, id)) = self.cores.next_deadline().filter(|(due, _)| *due <= end)
                {
                    self.cores.now = self.cores.now.max(due);
                    self.cores.input(id, Input::Tick)?;
                    self.settle()?;
                }
                self.cores.now = end;
                return Ok(true);
            }
            _ => return Ok(false),
        };
        let node = self.node(words)?;
        self.cores.input(node, input)?;
        Ok(true)
    }

    /// Parses the optional count of a command. The default is no limit.
    fn count(words: &[&str]) -> Result<usize, Problem> {
        words.get(1).map_or(Ok(usize::MAX), |count| read_number(count).map(|count| count as usize))
    }

    /// Executes commands that deliver or change messages and pending disk work.
    fn mail(&mut self, name: &str, words: &[&str]) -> Result<bool, Problem> {
        match name {
            "settle" => self.settle()?,
            "deliver" if words.is_empty() => {
                for _ in 0..self.cores.wire.len() {
                    self.cores.deliver(0)?;
                }
            }
            "deliver" => {
                let link = self.link(words)?;
                let waiting = self.cores.wire.iter().filter(|mail| (mail.from, mail.to) == link).count();
                for _ in 0..waiting.min(Self::count(words)?) {
                    let place = self.oldest(link)?;
                    self.cores.deliver(place)?;
                }
            }
            "drop" | "duplicate" | "delay" => {
                let place = self.oldest(self.link(words)?)?;
                let mail = self.cores.wire[place].clone();
                if name != "duplicate" {
                    self.cores.wire.remove(place);
                }
                if name != "drop" {
                    self.cores.wire.push(mail);
                }
            }
            "flush" | "store" | "store-received" => {
                let node = self.node(words)?;
                for _ in 0..Self::count(words)? {
                    let is_done = match name {
                        "flush" => self.cores.flush(node)?,
                        "store" => self.cores.store(node)?,
                        _ => self.cores.store_received(node)?,
                    };
                    if !is_done {
                        break;
                    }
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn link(&self, words: &[&str]) -> Result<Link, Problem> {
        let link = link(words.first().ok_or("the link is missing; write n1>n2")?)?;
        self.oldest(link).map(|_| link)
    }

    fn oldest(&self, link: Link) -> Result<usize, Problem> {
        let place = self.cores.wire.iter().position(|mail| (mail.from, mail.to) == link);
        place.ok_or_else(|| format!("no message is in flight from n{} to n{}", link.0, link.1))
    }

    /// Executes commands that stop nodes or change their disks.
    fn break_node(&mut self, name: &str, words: &[&str]) -> Result<bool, Problem> {
        match (name, words) {
            ("crash", [node]) => {
                let node = self.known(node).and_then(|node| self.running(node))?;
                self.cores.crash(node);
            }
            ("tear", [node, writes, entries]) => {
                let node = self.known(node).and_then(|node| self.running(node))?;
                let (writes, entries) = (read_number(writes)? as usize, read_number(entries)? as usize);
                self.cores.crash_while_writing(node, writes, entries)?;
            }
            ("copy", [node]) => {
                let node = self.known(node)?;
                self.copies.insert(node, self.cores.nodes()[&node].disk.clone());
            }
            ("put-back", [node]) => {
                let node = self.down(node)?;
                let copy = self.copies.get(&node).ok_or_else(|| format!("there is no copy of n{node}"))?;
                self.cores.put_back(node, copy.clone());
            }
            ("damage", [node, from]) => {
                let node = self.down(node)?;
                self.cores.damage(node, LogIndex(read_number(from)?));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Executes commands that change links, set up disks, or start and pause nodes.
    fn arrange(&mut self, name: &str, words: &[&str]) -> Result<bool, Problem> {
        match (name, words) {
            ("disk", [node, rest @ ..]) => {
                let node = self.known(node)?;
                self.cores.place(node, prepare::disk(node, rest, &self.base)?)?;
            }
            ("join", [node]) => {
                let node = read_node(node)?;
                if self.cores.nodes().contains_key(&node) {
                    return Err(format!("n{node} exists already"));
                }
                self.settings.join(node, &mut self.cores)?;
            }
            ("stall", [node]) => {
                let node = self.known(node)?;
                self.cores.stall(node);
            }
            ("resume", [node]) => {
                let node = self.known(node)?;
                self.cores.resume(node)?;
            }
            ("hold" | "release", [place]) => {
                let is_held = name == "hold";
                if place.contains('>') {
                    let link = link(place)?;
                    if is_held {
                        self.held_links.insert(link)
                    } else {
                        self.held_links.remove(&link)
                    };
                } else {
                    let node = self.known(place)?;
                    if is_held {
                        self.held_disks.insert(node)
                    } else {
                        self.held_disks.remove(&node)
                    };
                }
            }
            ("cut", [one, other]) => self.cores.cut(self.known(one)?, self.known(other)?),
            ("isolate", [node]) => {
                let node = self.known(node)?;
                for other in self.named(&[])? {
                    self.cores.cut(node, other);
                }
            }
            ("heal", []) => self.cores.heal(),
            ("restart", [node]) => self.cores.restart(self.down(node)?)?,
            ("upgrade", [node, version]) => {
                self.cores.versions.insert(self.down(node)?, read_number(version)? as u32);
            }
            (
                "hold" | "release" | "cut" | "isolate" | "heal" | "crash" | "tear" | "copy" | "put-back"
                | "restart" | "upgrade" | "disk" | "damage" | "join" | "stall" | "resume",
                _,
            ) => {
                return Err(format!("wrong arguments for `{name}`; see the table of commands"));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Flushes writes and delivers messages in order until only held links and disks have work left.
    fn settle(&mut self) -> Result<(), Problem> {
        let ids: Vec<NodeId> = self.cores.nodes().keys().copied().collect();
        for _ in 0..STEPS_MAX {
            let mut is_busy = false;
            for id in ids.iter().filter(|id| !self.held_disks.contains(id)) {
                is_busy |= self.cores.flush(*id)?;
                is_busy |= self.cores.store(*id)?;
            }
            let free = |mail: &Link| !self.held_links.contains(mail);
            let place = self.cores.wire.iter().position(|mail| free(&(mail.from, mail.to)));
            match place {
                Some(place) => self.cores.deliver(place)?,
                None if !is_busy => return Ok(()),
                None => {}
            }
        }
        Err(format!("the cluster is still busy after {STEPS_MAX} steps"))
    }
}
