//! Checks of mailboxes: order, batches, limits and wake-ups.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{GROUP, LARGE, TIMEOUT, read, reader, until};
use raft_actor::{
    internal::actor::{Addr, BATCH_MAX, Exit, SendError, yield_once},
    runtime::{Affinity, BoxFuture, SharedRuntime, timeout},
    types::GroupId,
};

/// Checks that messages from four tasks, 2,000 from each, arrive exactly once and in the order in which each
/// task sent them.
pub(super) fn messages_of_a_sender_arrive_in_order_and_once(
    runtime: SharedRuntime,
) -> BoxFuture<'static, ()> {
    const SENDERS: u64 = 4;
    const EACH: u64 = 2_000;
    Box::pin(async move {
        let address = Addr::new(LARGE);
        let (done, mut result) = oneshot::channel();
        let mut done = Some(done);
        let mut next = [0; SENDERS as usize];
        reader(&runtime, GROUP, &address, move |batch: &mut Vec<(u64, u64)>, context| {
            for (sender, number) in batch.drain(..) {
                let expected = &mut next[sender as usize];
                assert_eq!(number, *expected, "messages of sender {sender} arrive once and in order");
                *expected += 1;
            }
            if next == [EACH; SENDERS as usize]
                && let Some(done) = done.take()
            {
                let _ = done.send(());
                context.stop();
            }
        });
        for sender in 0..SENDERS {
            let address = address.clone();
            let place = if sender % 2 == 0 { GROUP } else { Affinity::Any };
            let task = async move {
                for number in 0..EACH {
                    address.try_send((sender, number)).expect("the mailbox is not full");
                    if number % 61 == sender {
                        yield_once().await;
                    }
                }
            };
            runtime.spawn("sender", place, Box::pin(task));
        }
        let result = timeout(&*runtime, TIMEOUT, &mut result).await;
        assert_eq!(result, Some(Ok(())), "all messages arrive");
    })
}

/// Checks that messages that an actor sends to itself during one run arrive as one batch, split only at
/// [`BATCH_MAX`].
pub(super) fn messages_to_itself_arrive_as_one_batch(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let address = Addr::new(LARGE);
        let sizes = Arc::new(Mutex::new(Vec::new()));
        let seen = sizes.clone();
        let exit = reader(&runtime, GROUP, &address, move |batch: &mut Vec<u64>, context| {
            let mut sizes = seen.lock();
            sizes.push(batch.len());
            let count = match sizes.len() {
                1 => 1000,
                2 => BATCH_MAX as u64 + 904,
                3 => 0,
                _ => return context.stop(),
            };
            (0..count).for_each(|number| context.address().send(number));
        });
        address.send(0);
        until(&runtime, "four batches", || read(&exit).is_some()).await;
        assert_eq!(read(&exit), Some(Exit::Stopped));
        let sizes = sizes.lock();
        assert_eq!(*sizes, [1, 1000, BATCH_MAX, 904]);
    })
}

/// Checks that 3,000 messages that another task sends without a pause arrive in fewer than 1,500 batches.
/// This only affects speed, so `check_strict` leaves it out.
pub fn messages_sent_together_arrive_in_few_batches(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    const COUNT: u64 = 3000;
    Box::pin(async move {
        let address = Addr::new(LARGE);
        let (batches, messages) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let counters = (batches.clone(), messages.clone());
        reader(&runtime, GROUP, &address, move |batch: &mut Vec<u64>, _| {
            counters.0.fetch_add(1, Ordering::SeqCst);
            counters.1.fetch_add(batch.len() as u64, Ordering::SeqCst);
        });
        let sender = address.clone();
        let task = async move { (0..COUNT).for_each(|number| sender.send(number)) };
        runtime.spawn("sender", GROUP, Box::pin(task));
        until(&runtime, "all messages", || messages.load(Ordering::SeqCst) == COUNT).await;
        let batches = batches.load(Ordering::SeqCst);
        assert!(
            batches < COUNT / 2,
            "{COUNT} messages that are sent at once arrive in few batches: {batches}"
        );
    })
}

/// Checks a full mailbox: `try_send` returns the message immediately, `send` still adds it, and no message is
/// lost.
pub(super) fn a_full_mailbox_rejects_messages(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let address = Addr::new(2);
        assert_eq!(address.try_send(1), Ok(()));
        assert_eq!(address.try_send(2), Ok(()));
        assert_eq!(address.try_send(3), Err(SendError::Full(3)));
        address.send(4);
        assert_eq!(address.try_send(5), Err(SendError::Full(5)));
        assert_eq!(address.len(), 3);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let there = seen.clone();
        reader(&runtime, GROUP, &address, move |batch: &mut Vec<u64>, _| {
            there.lock().append(batch);
        });
        let count = || seen.lock().len();
        until(&runtime, "the waiting messages", || count() == 3).await;
        assert_eq!(address.try_send(6), Ok(()), "an empty mailbox accepts messages again");
        until(&runtime, "the next message", || count() == 4).await;
        assert_eq!(*seen.lock(), [1, 2, 4, 6]);
    })
}

/// Checks that actors of two groups can exchange messages: they take turns counting to 1,000.
pub(super) fn actors_of_two_groups_exchange_messages(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let addresses = [Addr::new(4), Addr::new(4)];
        let reached = Arc::new(AtomicU64::new(0));
        for side in 0..2 {
            let (other, reached) = (addresses[1 - side].clone(), reached.clone());
            let place = Affinity::Group(GroupId(side as u32));
            reader(&runtime, place, &addresses[side], move |batch: &mut Vec<u64>, _| {
                for number in batch.drain(..) {
                    reached.fetch_max(number, Ordering::SeqCst);
                    if number < 1000 {
                        other.try_send(number + 1).expect("one message is in flight at a time");
                    }
                }
            });
        }
        addresses[0].send(1);
        until(&runtime, "a count of 1000", || reached.load(Ordering::SeqCst) == 1000).await;
    })
}

/// Checks that no wake-up is lost: a thread and an actor wake each other 500 times, and each sleeps while
/// the other works.
pub(super) fn wake_ups_from_other_threads_are_not_lost(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let address = Addr::new(4);
        reader(&runtime, GROUP, &address, |batch: &mut Vec<(u64, mpsc::Sender<u64>)>, _| {
            batch.drain(..).for_each(|(number, reply)| _ = reply.send(number));
        });
        let (done, result) = oneshot::channel();
        let caller = thread::spawn(move || {
            let (reply, answer) = mpsc::channel();
            let back = (0..500).all(|number| {
                address.send((number, reply.clone()));
                answer.recv_timeout(TIMEOUT) == Ok(number)
            });
            let _ = done.send(back);
        });
        assert_eq!(
            timeout(&*runtime, TIMEOUT * 2, result).await,
            Some(Ok(true)),
            "each message wakes the actor"
        );
        caller.join().expect("the caller does not panic");
    })
}
