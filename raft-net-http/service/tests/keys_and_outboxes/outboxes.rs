//! Two outboxes, of which one has no receiver for a while.

use std::sync::atomic::Ordering;

use super::{FORMS, Form, Site, machine::CAPACITY};
use crate::support::eventually;

fn await_text(site: &Site, path: &str, text: &str) {
    eventually(|| site.read_all(path).contains(text).then_some(()));
}

#[test]
fn an_operator_sees_and_steers_a_stuck_outbox_while_the_other_one_flows() {
    for form in FORMS {
        let mut site = Site::start(form, |_| {});
        site.receivers.is_mail_down.store(true, Ordering::Relaxed);
        let pay = |site: &Site, cents: u64| site.pay(1, "anna", &cents.to_string(), "tea", cents).body;
        (1..=CAPACITY).for_each(|cents| assert_ne!(pay(&site, cents), "null"));
        assert_eq!(pay(&site, 7), "null", "the outbox is full");
        eventually(|| (site.receivers.cents("charges") == [1, 2, 3, 4, 5, 6]).then_some(()));

        await_text(&site, "/metrics", "outbox_backlog");
        await_text(&site, "/metrics", r#"outbox="mails"} 6"#);
        eventually(|| {
            let all = site.operator(2).outboxes().unwrap();
            let (mails, charges) = (all.get("mails")?, all.get("charges")?);
            let figures = (mails.waiting, mails.full_percent, charges.waiting);
            (figures == (6, 100, 0) && mails.age_seconds >= 2).then_some(())
        });
        let events = eventually(|| site.operator(3).waiting_events("mails").ok());
        assert_eq!(Vec::from_iter(events.iter().map(|it| &it.text)), ["1", "2", "3", "4", "5", "6"]);
        let parts = if form == Form::Shards { 4 } else { 3 };
        assert!(events.iter().all(|it| it.key.starts_with("mails-") && it.key.split('-').count() == parts));

        let refusal = |outbox, key| site.operator(1).skip_event(outbox, key).unwrap_err().to_string();
        assert!(refusal("mails", &events[1].key).contains("not the key of the oldest"), "{form:?}");
        assert!(refusal("charges", &events[0].key).contains("not the key of the oldest"));
        assert!(refusal("letters", &events[0].key).contains("no node delivers"));
        eventually(|| {
            let _ = site.operator(2).skip_event("mails", &events[0].key);
            let left = site.operator(2).waiting_events("mails").ok()?;
            left.iter().map(|it| &it.key).eq(events[1..].iter().map(|it| &it.key)).then_some(())
        });
        assert_eq!(pay(&site, 7), "28", "a retryable output has not used up the key");

        (1..=3).for_each(|node| site.cluster.restart(node));
        site.receivers.is_mail_down.store(false, Ordering::Relaxed);
        eventually(|| (site.receivers.cents("mails") == [2, 3, 4, 5, 6, 7]).then_some(()));
        assert_eq!(site.receivers.events.lock().unwrap()[&("mails", events[1].key.clone())], 2);
        eventually(|| site.operator(1).waiting_events("mails").ok().filter(Vec::is_empty));
        eventually(|| (!site.read_all("/metrics").contains("outbox_backlog")).then_some(()));
    }
}
