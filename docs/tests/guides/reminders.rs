//! Reminders that share their outbox with commands.

use std::collections::BTreeSet;

use raft_service::{ClusterTime, Outbox, Position, StateMachine};

#[derive(Default)]
struct Shop {
    reminders: BTreeSet<(ClusterTime, String)>,
    mails: Outbox<String>,
}

impl StateMachine for Shop {
    type Command = String;
    /// The number of the mail, if it has found room.
    type Output = Option<u64>;

    fn apply(&mut self, at: Position, mail: String) -> Option<u64> {
        self.mails.push(at, mail).ok()
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.reminders.first().map(|(due, _)| *due)
    }

    // ANCHOR: fire
    fn fire(&mut self, at: Position) {
        // Commands keep 600 of the 1,000 places, so reminders alone never raise `outbox_backlog`.
        for _ in 0..self.mails.room().saturating_sub(600).min(250) {
            let Some((_, user)) = self.reminders.first().filter(|(due, _)| *due <= at.time) else { break };
            if self.mails.push(at, format!("{user}, your cart is waiting.")).is_err() {
                break;
            }
            self.reminders.pop_first();
        }
    }
    // ANCHOR_END: fire
}

#[test]
fn a_backlog_of_reminders_leaves_commands_room_and_loses_no_reminder() {
    let at = Position::default().with_time(ClusterTime(1000));
    let mut shop = Shop::default();
    shop.reminders.extend((0..1200).map(|number| (at.time, number.to_string())));
    shop.reminders.insert((ClusterTime(1001), "later".to_owned()));
    for waiting in [1201, 801, 401] {
        for sent in [250, 400, 400] {
            shop.fire(at);
            assert_eq!((shop.reminders.len(), shop.mails.room()), (waiting - sent, 1000 - sent));
        }
        let numbers = Vec::from_iter((0..600).map(|_| shop.apply(at, "Thank you.".to_owned()).unwrap()));
        shop.fire(at);
        shop.mails.acknowledge(numbers[599]);
    }
    shop.fire(at);
    assert_eq!((shop.next_deadline(), shop.mails.room()), (Some(ClusterTime(1001)), 1000));
}
