//! Which outboxes of a node have a delivery, and their backlogs.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use super::{
    delivery::{Delivery, GRACE},
    gate::Gate,
};
use crate::{
    environment::runtime::Runtime as _,
    model::{status::Backlog, types::Time},
    node::{Node, Shared},
    state::state_machine::{BatchStateMachine, outbox_of},
};

/// An outbox of the initial state.
pub(crate) struct Declared {
    name: Option<&'static str>,
    /// Whether `outbox_view` returns it.
    is_main: bool,
    has_plain_keys: bool,
    exists: bool,
    /// The first name of its queue in `OUTBOXES`.
    queue: Option<&'static str>,
    /// The name of its delivery.
    delivery: Option<&'static str>,
}

pub(crate) fn declared_outboxes<S: BatchStateMachine>(state: &S) -> Vec<Declared> {
    let declare = |name| {
        let view = outbox_of(state, name);
        let is_main =
            name.is_none() || view.zip(state.outbox_view()).is_some_and(|(a, b)| a.is_same_queue(b));
        // A store whose database is damaged has no views until it has healed.
        let has_plain_keys = view.map_or(name.is_none(), |it| it.key_prefix.is_none());
        let is_same =
            |other: &&str| view.zip(state.named_outbox(other)).is_some_and(|(a, b)| a.is_same_queue(b));
        Declared {
            name,
            queue: (S::INFO.outbox_names)().into_iter().find(is_same).or(name),
            is_main,
            has_plain_keys,
            exists: view.is_some_and(|it| it.is_outbox()),
            delivery: None,
        }
    };
    let mut outboxes = Vec::from_iter((S::INFO.outbox_names)().into_iter().map(Some).map(declare));
    // `outbox_view` may return its outbox only later.
    if !outboxes.iter().any(|it| it.is_main) {
        outboxes.push(declare(None));
    }
    outboxes
}

#[derive(Default)]
pub(crate) struct Registry(Mutex<Content>);

#[derive(Default)]
struct Content {
    declared: Vec<Declared>,
    /// From this time on, the status reports an outbox without a delivery. It would fill unseen.
    expected_by: Time,
    /// The functions of a delivery can own this node, so the registry must not own them.
    watched: BTreeMap<&'static str, (Weak<Delivery>, Backlog)>,
    gate: Arc<Gate>,
}

impl Registry {
    /// Returns the reason if an outbox should have a delivery by now.
    pub(in crate::node) fn undelivered(&self, now: Time) -> Option<String> {
        let content = self.0.lock();
        let outbox = content.declared.iter().find(|it| it.exists && it.delivery.is_none());
        outbox.filter(|_| content.expected_by <= now).map(|outbox| match outbox.name {
            Some(name) if !(outbox.is_main && outbox.has_plain_keys) => {
                format!("the state has the outbox `{name}`, but the program has not called `deliver_outbox`")
            }
            _ => "the state has an `Outbox`, but the program has not called `deliver`".to_owned(),
        })
    }

    pub(in crate::node) fn backlogs(&self) -> BTreeMap<String, Backlog> {
        self.0.lock().watched.iter().map(|(name, (_, backlog))| ((*name).to_owned(), *backlog)).collect()
    }

    pub(super) fn report(&self, delivery: &Arc<Delivery>, backlog: Backlog) {
        self.0.lock().watched.insert(delivery.name, (Arc::downgrade(delivery), backlog));
    }

    pub(super) fn delivery(&self, name: &str) -> Option<Arc<Delivery>> {
        self.0.lock().watched.get(name)?.0.upgrade()
    }

    fn claim(&self, delivery: &Delivery) -> Result<(), String> {
        let (mut content, name) = (self.0.lock(), delivery.name);
        let is_taken = content.declared.iter().any(|it| it.delivery == Some(name));
        let plain = content.declared.iter().filter(|it| it.has_plain_keys).find_map(|it| it.delivery);
        let served = BTreeMap::from_iter(content.declared.iter().filter_map(|it| it.queue.zip(it.delivery)));
        let is_meant = |it: &&mut Declared| delivery.outbox.map_or(it.is_main, |name| it.name == Some(name));
        match &mut Vec::from_iter(content.declared.iter_mut().filter(is_meant))[..] {
            [] => Err(format!("the state has no outbox named `{name}`; list it in `OUTBOXES` or `TABLES`")),
            [Declared { delivery: Some(_), .. }] => Err(format!(
                "`deliver` was called twice, but an outbox has one receiver; give `{name}` its own outbox, \
                 or call both from one `send`"
            )),
            [Declared { name: Some(listed), has_plain_keys: false, .. }] if delivery.outbox.is_none() => {
                Err(format!(
                    "`deliver` serves the outbox `{listed}`, so its keys must not change; add `plain_keys` \
                     to its entry in `OUTBOXES`"
                ))
            }
            [Declared { queue: Some(queue), .. }] if let Some(other) = served.get(queue) => Err(format!(
                "`{other}` and `{name}` name the same outbox, so each receiver would miss the events that \
                 the other one has acknowledged; give each its own field, or call both from one `send`"
            )),
            [_] if is_taken => Err(format!("two outboxes have a delivery named `{name}`; rename one")),
            [Declared { has_plain_keys: true, .. }] if let Some(other) = plain => Err(format!(
                "the outboxes `{other}` and `{name}` would give their events the same keys; remove \
                 `plain_keys` from the one that `deliver` has never served"
            )),
            [outbox] => {
                outbox.delivery = Some(name);
                Ok(())
            }
            _ => Err(format!("`OUTBOXES` has the outbox `{name}` twice")),
        }
    }
}

impl<S: BatchStateMachine> Node<S> {
    pub(crate) fn expect_deliveries(&self, declared: Vec<Declared>) {
        let mut content = self.0.outboxes.0.lock();
        (content.declared, content.expected_by) = (declared, self.0.runtime.now().after(GRACE));
    }
}

impl Shared {
    /// Panics unless the outbox exists, and has no delivery yet.
    pub(crate) fn claim_outbox(&self, mut delivery: Delivery) -> Arc<Delivery> {
        self.outboxes.claim(&delivery).unwrap_or_else(|mistake| panic!("{mistake}"));
        delivery.gate = self.delivery_gate();
        Arc::new(delivery)
    }

    pub(crate) fn delivery_gate(&self) -> Arc<Gate> {
        self.outboxes.0.lock().gate.clone()
    }

    pub(crate) fn has_outbox(&self) -> bool {
        self.outboxes.0.lock().declared.iter().any(|it| it.exists || it.delivery.is_some())
    }
}
