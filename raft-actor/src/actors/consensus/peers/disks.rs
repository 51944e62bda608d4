//! Tells the processes with one node id apart by their disks, so that no other disk displaces the member's.
//!
//! * The member's disk may respond anywhere, and only the addresses that it announces count.
//! * Another disk gets the connection only at the member's own address, or at that of an admitted request to
//!   join. The leader repairs the disk that replies to it, so this also limits repairs.
//! * As soon as the member's disk announces itself, another disk loses the connection even there.

use std::{collections::BTreeMap, time::Duration};

use crate::{actors::expected_disk::ExpectedDisk, model::types::Time};

/// A process announces at most its address from the settings and its address from the log.
const ANNOUNCED_MAX: usize = 2;

/// The limit for the addresses of all other disks together.
const FOREIGN_MAX: usize = 8;

/// How long a disk gives way. The exclusion must end, because the process that caused it may have died.
const EXCLUDED_FOR: Duration = Duration::from_secs(3);

/// How long the leader tries the address in a request to join. The node asks again until it is reached.
const ADMITTED_FOR: Duration = Duration::from_secs(5);

/// The minimum time between two connections that only carry a rejection.
const REJECT_EVERY: Duration = Duration::from_secs(2);

/// What this node knows about the processes with the id of one peer.
#[derive(Default)]
pub(super) struct Disks {
    /// The incarnation of the member, or 0 if it is unknown.
    member: u64,
    /// A disk that claims to have replaced the member's, which this node may have missed.
    vouched: Option<u64>,
    /// The last address at which the member's disk has responded.
    pub(super) last_address: Option<String>,
    /// The oldest one first.
    announced: Vec<Announcement>,
    admitted: Option<(String, Time)>,
    /// With a single exclusion, two old machines would take the connection in turn.
    excluded: BTreeMap<u64, Time>,
}

struct Announcement {
    disk: u64,
    address: String,
    next_rejection: Time,
}

impl Disks {
    /// Returns whether anything has changed.
    pub(super) fn set_member(&mut self, member: u64, vouched: Option<u64>) -> bool {
        let is_changed = (self.member, self.vouched) != (member, vouched);
        if self.member != member {
            (self.last_address, self.excluded) = (None, BTreeMap::new());
        }
        (self.member, self.vouched) = (member, vouched);
        is_changed
    }

    /// Returns whether anything has changed.
    pub(super) fn expire(&mut self, in_use: Option<&String>, now: Time) -> bool {
        let admitted = self.admitted.take_if(|(address, until)| *until <= now && Some(&*address) != in_use);
        self.excluded.extract_if(.., |_, until| *until <= now).count() > 0 || admitted.is_some()
    }

    pub(super) fn is_member(&self, disk: u64) -> bool {
        self.member != 0 && disk == self.member
    }

    pub(super) fn may_be_member(&self, disk: u64) -> bool {
        self.member == 0 || disk == 0 || disk == self.member || Some(disk) == self.vouched
    }

    /// Keeps the addresses of other disks, too, because a repair can make one of them the member's.
    pub(super) fn announce(&mut self, disk: u64, address: &str) {
        let before = self.announced.extract_if(.., |it| it.disk == disk && it.address == address).next();
        let new = || Announcement { disk, address: address.to_owned(), next_rejection: Time(0) };
        self.announced.push(before.unwrap_or_else(new));
        let member = self.member;
        self.limit(ANNOUNCED_MAX, |other| other == disk);
        self.limit(FOREIGN_MAX, |other| other != member);
    }

    fn limit(&mut self, max: usize, counts: impl Fn(u64) -> bool) {
        if self.announced.iter().filter(|it| counts(it.disk)).count() > max {
            self.announced.extract_if(.., |it| counts(it.disk)).next();
        }
    }

    /// Returns the addresses that the member has announced, the latest one first.
    pub(super) fn announced(&self) -> impl Iterator<Item = &String> {
        self.announced.iter().rev().filter(|it| self.may_be_member(it.disk)).map(|it| &it.address)
    }

    /// Returns the addresses of a rejected disk to which the reason is due.
    pub(super) fn take_due_rejections(&mut self, disk: u64, now: Time) -> Vec<String> {
        let due = self.announced.iter_mut().filter(|it| it.disk == disk && it.next_rejection <= now);
        due.map(|it| {
            it.next_rejection = now.after(REJECT_EVERY);
            it.address.clone()
        })
        .collect()
    }

    pub(super) fn set_admitted(&mut self, address: Option<&str>, now: Time) {
        self.admitted = address.map(|address| (address.to_owned(), now.after(ADMITTED_FOR)));
    }

    pub(super) fn admitted(&self) -> Option<&String> {
        self.admitted.as_ref().map(|(address, _)| address)
    }

    pub(super) fn exclude(&mut self, disk: u64, now: Time) {
        self.excluded.insert(disk, now.after(EXCLUDED_FOR));
    }

    /// `listed` are the addresses from the log and the settings. They can belong to a replaced machine, so
    /// they count only until this node has reached the member.
    pub(super) fn expected(&self, listed: &[String], is_main_group: bool) -> ExpectedDisk {
        let own = if self.last_address.is_some() { self.last_address.as_slice() } else { listed };
        let vouched = self.announced.iter().filter(|it| Some(it.disk) == self.vouched).map(|it| &it.address);
        // The other groups use the process that the main group has chosen, even before they have repaired it.
        let is_foreign = |it: &&Announcement| {
            let is_shared = |own: &Announcement| self.is_member(own.disk) && own.address == it.address;
            is_main_group && self.member != 0 && !self.announced.iter().any(is_shared)
        };
        ExpectedDisk {
            incarnation: self.member,
            replaceable_at: own.iter().chain(self.admitted()).chain(vouched).cloned().collect(),
            excluded: self.excluded.keys().copied().collect(),
            foreign: self
                .announced
                .iter()
                .filter(is_foreign)
                .map(|it| (it.disk, it.address.clone()))
                .collect(),
        }
    }
}
