//! The wire format: its bytes never change, every batch can be decoded again, and no input causes a panic.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use bytes::{Bytes, BytesMut};
use proptest::{
    collection::vec,
    option,
    prelude::{Just, Strategy, any, prop_oneof},
    proptest,
};
use raft_actor::{
    entry::{Entry, Payload, SnapshotMeta},
    error::WriteError,
    membership::{ChangeError, Membership, MembershipChange, MembershipError},
    message::{
        AnnounceAddress, AppendEntries, AppendEntriesReply, AppendOutcome, CommandCheck, Envelope,
        ForwardMembershipChange, ForwardMembershipChangeReply, ForwardWrites, ForwardWritesReply,
        IdentityMismatch, InstallSnapshot, InstallSnapshotReply, Message, ReadId, ReadIndex, ReadIndexReply,
        Readiness, RequestVote, RequestVoteReply, TimeoutNow,
    },
    types::{ClusterTime, GroupId, LogId, LogIndex, NodeId, SenderIdentity, Term},
};
use raft_actor_testkit::suite::transport::samples;
use raft_net_http::{
    FrameLimits,
    wire::{EncodeError, WireError, decode, encode},
};

fn envelope(message: Message) -> Envelope {
    Envelope {
        group: GroupId(3),
        from: NodeId(1),
        to: NodeId(2),
        identity: SenderIdentity { incarnation: 21, genesis: 22 },
        message,
    }
}

fn frame_of(batch: &[Envelope]) -> Bytes {
    let mut frame = BytesMut::new();
    assert_eq!(encode(batch, &FrameLimits::default(), &mut frame), Ok(batch.len()));
    frame.freeze()
}

fn read(frame: &Bytes) -> Result<Vec<Envelope>, WireError> {
    let mut batch = Vec::new();
    decode(frame, &FrameLimits::default(), &mut batch).map(|()| batch)
}

/// Corrects the header and the checksum, so that the decoder reads the bytes after them.
fn with_valid_header(mut frame: Vec<u8>) -> Bytes {
    if frame.len() >= 16 {
        let length = (frame.len() - 16) as u32;
        frame[..4].copy_from_slice(b"RAF\x01");
        frame[4..8].copy_from_slice(&length.to_le_bytes());
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&frame[..8]), &frame[12..]);
        frame[8..12].copy_from_slice(&checksum.to_le_bytes());
    }
    frame.into()
}

fn golden_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/frames.hex")
}

#[test]
fn frames_have_the_committed_bytes() {
    let mut lines = String::new();
    for message in samples() {
        let text = format!("{message:?}");
        let name = text.split(['(', ' ']).next().unwrap_or_default();
        let hex: String = frame_of(&[envelope(message)]).iter().map(|byte| format!("{byte:02x}")).collect();
        lines.push_str(&format!("{name} {hex}\n"));
    }
    let path = golden_path();
    if env::var_os("UPDATE").is_some_and(|update| update == "1") {
        fs::write(&path, &lines).unwrap();
    }
    let golden = fs::read_to_string(&path).unwrap();
    for (line, (is, was)) in lines.lines().zip(golden.lines()).enumerate() {
        assert_eq!(
            is,
            was,
            "line {} of frames.hex is current; if you change the format, also change its version",
            line + 1
        );
    }
    assert_eq!(lines.lines().count(), golden.lines().count());
}

#[test]
fn committed_frames_can_be_decoded() {
    let golden = fs::read_to_string(golden_path()).unwrap();
    let messages = golden.lines().map(|line| {
        let hex = line.split_once(' ').unwrap().1;
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let frame: Bytes = (0..hex.len()).step_by(2).map(byte).collect::<Vec<u8>>().into();
        read(&frame).unwrap().remove(0).message
    });
    assert_eq!(messages.collect::<Vec<_>>(), samples());
}

#[test]
fn a_large_batch_is_divided_into_several_frames() {
    let batch: Vec<Envelope> = (0..1_000).flat_map(|_| samples()).map(envelope).collect();
    let (mut sent, mut frames, mut arrived) = (0, 0, Vec::new());
    while sent < batch.len() {
        let mut frame = BytesMut::new();
        let count = encode(&batch[sent..], &FrameLimits::default(), &mut frame).unwrap();
        assert!(count > 0 && frame.len() < 1 << 20);
        sent += count;
        frames += 1;
        decode(&frame.freeze(), &FrameLimits::default(), &mut arrived).unwrap();
    }
    assert!(frames > 3, "{frames} frames");
    assert!(arrived == batch);
}

#[test]
fn commands_are_not_copied() {
    let command = Bytes::from(vec![9; 1000]);
    let frame =
        frame_of(&[envelope(Message::ForwardWrites(ForwardWrites { id: 1, commands: vec![command] }))]);
    let batch = read(&frame).unwrap();
    let Message::ForwardWrites(ForwardWrites { commands, .. }) = &batch[0].message else {
        panic!("{batch:?}")
    };
    assert!(frame.as_ptr_range().contains(&commands[0].as_ptr()));
}

#[test]
fn sender_and_receiver_check_the_limits() {
    let commands = vec![Bytes::new(); 11];
    let batch = [envelope(Message::ForwardWrites(ForwardWrites { id: 1, commands }))];
    let mut limits = FrameLimits::default();
    limits.writes_max = 10;
    let expected = EncodeError::TooMany { what: "writes", count: 11, max: 10 };
    assert_eq!(encode(&batch, &limits, &mut BytesMut::new()), Err(expected));
    let outcome = decode(&frame_of(&batch), &limits, &mut Vec::new());
    assert_eq!(outcome, Err(WireError::TooMany { what: "writes", count: 11, max: 10, offset: 65 }));

    // The frame contains only a few bytes, but its count says four billion.
    let mut frame = frame_of(&batch).to_vec();
    frame[65..69].fill(0xff);
    let outcome = read(&with_valid_header(frame));
    assert!(matches!(outcome, Err(WireError::TooMany { what: "writes", max: 11, .. })), "{outcome:?}");

    let outcome =
        decode(&frame_of(&batch), &FrameLimits::default().with_frame_bytes_max(20), &mut Vec::new());
    assert!(matches!(outcome, Err(WireError::TooMany { what: "bytes in a frame", .. })), "{outcome:?}");
}

#[test]
fn entries_with_a_gap_or_an_overflow_are_rejected() {
    let entry = |index| Entry::new(LogId::new(Term(1), LogIndex(index)), Payload::Noop);
    let append = |previous, entries: Vec<Entry>| {
        envelope(Message::AppendEntries(AppendEntries {
            term: Term(1),
            prev_log_id: LogId::new(Term(1), LogIndex(previous)),
            entries: entries.into(),
            leader_commit: LogIndex(0),
            round: 0,
            match_index: LogIndex(0),
        }))
    };
    let outcome = |envelope| encode(&[envelope], &FrameLimits::default(), &mut BytesMut::new());
    let gap = Err(EncodeError::Gap { found: 9, expected: 8 });
    assert_eq!(outcome(append(7, vec![entry(9)])), gap);
    assert!(outcome(append(u64::MAX, vec![entry(u64::MAX)])).is_err());
    let last = frame_of(&[append(u64::MAX - 1, vec![entry(u64::MAX)])]);
    assert!(read(&last).is_ok());
    let mut beyond = last.to_vec();
    beyond[73..81].fill(0xff);
    assert!(matches!(read(&with_valid_header(beyond)), Err(WireError::IndexOverflow { .. })));
}

#[test]
fn a_check_of_commands_has_a_kind_that_the_last_release_skips() {
    let request = CommandCheck::Request { id: 1, commands: vec![Bytes::from_static(b"a")] };
    let response = CommandCheck::Response { id: 1, build: 2, objections: vec![(3, "b".to_owned())] };
    for (check, body) in [(request, &b"\0\x01\x01\x01a"[..]), (response, b"\x01\x01\x02\x01\x03\x01b")] {
        let batch = vec![envelope(Message::CommandCheck(check))];
        let frame = frame_of(&batch);
        assert_eq!((frame[20], &frame[61..]), (23, body));
        assert_eq!(read(&frame), Ok(batch));
    }
}

#[test]
fn messages_about_turns_have_a_kind_that_the_releases_skip() {
    use raft_actor::message::Housekeeping::{Busy, Digest, Done, Grant, Reclaim, Request, Wait};
    for (variant, message) in
        (0..).zip([Request, Grant, Wait, Busy, Done, Reclaim, Digest(Default::default())])
    {
        let batch = vec![envelope(Message::Housekeeping(message))];
        let frame = frame_of(&batch);
        assert_eq!((frame[20], frame[61]), (22, variant));
        assert_eq!(read(&frame), Ok(batch));
    }
}

#[test]
fn a_reserved_kind_of_message_is_skipped() {
    let batch = [1, 2].map(|term| envelope(Message::TimeoutNow(TimeoutNow { term: Term(term) })));
    let mut frame = frame_of(&batch).to_vec();
    frame[20] = 20;
    assert_eq!(read(&with_valid_header(frame)), Ok(batch[1..].to_vec()));
}

#[test]
fn an_extension_has_a_kind_that_the_releases_skip_and_carries_any_tag() {
    let batch = vec![envelope(Message::Extension(serde_json::from_str(r#"{"99": [7, 8]}"#).unwrap()))];
    let frame = frame_of(&batch);
    assert_eq!((frame[20], &frame[61..]), (21, &[1, 99, 2, 7, 8][..]));
    assert_eq!(read(&frame), Ok(batch));
}

#[test]
fn each_kind_of_damage_has_its_own_error() {
    let whole = frame_of(&[envelope(Message::TimeoutNow(TimeoutNow { term: Term(1) }))]);
    let damaged = |at: usize, value: u8| {
        let mut frame = whole.to_vec();
        frame[at] = value;
        Bytes::from(frame)
    };
    assert_eq!(read(&damaged(0, b'X')), Err(WireError::Magic { found: *b"XAF" }));
    assert_eq!(read(&damaged(3, 2)), Err(WireError::Version { found: 2 }));
    assert_eq!(read(&damaged(4, 1)), Err(WireError::Length { announced: 1, actual: 49 }));
    assert!(matches!(read(&damaged(40, 9)), Err(WireError::Checksum { .. })));
    assert!(matches!(read(&whole.slice(..10)), Err(WireError::Truncated { .. })));
    let kind = read(&with_valid_header(damaged(20, 77).to_vec()));
    assert_eq!(kind, Err(WireError::Unknown { what: "kind of message", value: 77, offset: 20 }));
    let longer = [&whole[..], &[0]].concat();
    assert!(matches!(read(&with_valid_header(longer)), Err(WireError::Trailing { bytes: 1, .. })));
}

#[test]
fn an_impossible_membership_is_rejected() {
    let learner_only = Membership::default().with_learner(NodeId(1), "a:1".to_owned());
    let zero = Membership::new([(NodeId(1), "a:1".to_owned())]).unwrap();
    let zero = zero.with_learner(NodeId(0), "b:2".to_owned());
    for (membership, expected) in [(learner_only, "no voter"), (zero, "reserved")] {
        let entry = Entry::new(LogId::new(Term(1), LogIndex(1)), Payload::Membership(Box::new(membership)));
        let frame = frame_of(&[envelope(Message::AppendEntries(AppendEntries {
            term: Term(1),
            prev_log_id: LogId::ZERO,
            entries: vec![entry].into(),
            leader_commit: LogIndex(0),
            round: 0,
            match_index: LogIndex(0),
        }))]);
        match read(&frame) {
            Err(WireError::Membership { reason, .. }) => assert!(reason.contains(expected), "{reason}"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn an_invalid_frame_does_not_change_the_batch() {
    let good = frame_of(&[envelope(Message::TimeoutNow(TimeoutNow { term: Term(1) }))]);
    let two = samples().into_iter().take(2).map(envelope).collect::<Vec<_>>();
    let mut bad = frame_of(&two).to_vec();
    let last = bad.len() - 1;
    bad[last] = 7;
    let mut batch = read(&good).unwrap();
    let before = batch.clone();
    assert!(decode(&with_valid_header(bad), &FrameLimits::default(), &mut batch).is_err());
    assert_eq!(batch, before);
}

fn log_id() -> impl Strategy<Value = LogId> {
    (any::<u64>(), any::<u64>()).prop_map(|(term, index)| LogId::new(Term(term), LogIndex(index)))
}

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn membership() -> impl Strategy<Value = Membership> {
    let member = |ids: std::ops::Range<u64>| (ids, "[a-z]{0,9}", 1..9_u8, any::<bool>());
    (vec(member(1..99), 1..5), vec(member(100..199), 0..3)).prop_map(|(voters, learners)| {
        let properties: Vec<_> =
            voters.iter().skip(1).chain(&learners).map(|it| (it.0, it.2, it.3)).collect();
        let voters: std::collections::BTreeMap<u64, String> =
            voters.into_iter().map(|(node, address, ..)| (node, address)).collect();
        let voters = voters.into_iter().map(|(node, address)| (NodeId(node), address));
        let old = Membership::new([(NodeId(7), "old".to_owned())]).unwrap();
        let membership = Membership::new(voters).unwrap();
        let membership = learners
            .into_iter()
            .fold(membership, |all, (node, address, ..)| all.with_learner(NodeId(node), address));
        let membership = properties.into_iter().fold(membership, |all, (node, priority, is_witness)| {
            let all = all.with_priority(NodeId(node), priority).unwrap();
            // This fails if no other member can lead, because a witness never leads.
            let with = is_witness.then(|| all.clone().with_witness(NodeId(node)).ok()).flatten();
            with.unwrap_or(all)
        });
        membership.enter_joint(&old)
    })
}

fn payload() -> impl Strategy<Value = Payload> {
    prop_oneof![
        Just(Payload::Noop),
        bytes().prop_map(Payload::Command),
        membership().prop_map(|membership| Payload::Membership(Box::new(membership)))
    ]
}

fn append() -> impl Strategy<Value = Message> {
    let entries = vec((any::<u64>(), payload()), 0..9);
    let numbers = (any::<u64>(), any::<u64>(), 0..u64::MAX - 9, any::<u64>(), any::<u64>(), any::<u64>());
    (numbers, entries).prop_map(|((term, prev_term, prev_index, commit, round, matched), entries)| {
        let entries = entries
            .into_iter()
            .zip(prev_index + 1..)
            .map(|((term, payload), index)| Entry::new(LogId::new(Term(term), LogIndex(index)), payload));
        Message::AppendEntries(AppendEntries {
            term: Term(term),
            prev_log_id: LogId::new(Term(prev_term), LogIndex(prev_index)),
            entries: entries.collect::<Vec<_>>().into(),
            leader_commit: LogIndex(commit),
            round,
            match_index: LogIndex(matched),
        })
    })
}

fn outcome() -> impl Strategy<Value = AppendOutcome> {
    prop_oneof![
        any::<u64>().prop_map(|index| AppendOutcome::Matched { match_index: LogIndex(index) }),
        (log_id(), log_id()).prop_map(|(rejected, hint)| AppendOutcome::Conflict { rejected, hint }),
        Just(AppendOutcome::StaleTerm)
    ]
}

fn readiness() -> impl Strategy<Value = Readiness> {
    (any::<u32>(), option::of(any::<u64>())).prop_map(|(version, index)| {
        let needs_snapshot = index.map(LogIndex);
        Readiness { version, needs_snapshot }
    })
}

fn write_error() -> impl Strategy<Value = WriteError> {
    prop_oneof![
        option::of(any::<u64>()).prop_map(|leader| WriteError::NotLeader { leader: leader.map(NodeId) }),
        Just(WriteError::Overloaded),
        (any::<u64>(), any::<u64>()).prop_map(|(bytes, bytes_max)| WriteError::TooLarge { bytes, bytes_max }),
        Just(WriteError::Unknown),
        Just(WriteError::Stopped),
        ".{0,40}".prop_map(|reason| WriteError::Rejected { reason }),
        ".{0,40}".prop_map(|reason| WriteError::Unreachable { reason }),
        (any::<u32>(), any::<u32>()).prop_map(|(version, in_force)| WriteError::NotYet { version, in_force })
    ]
}

fn install() -> impl Strategy<Value = Message> {
    let snapshot = (any::<[u64; 3]>(), log_id(), log_id(), membership(), any::<bool>());
    let snapshot = snapshot.prop_map(|([id, time, size_bytes], last, membership_log_id, members, flag)| {
        let (time, membership, without_state) = (ClusterTime(time), Box::new(members), flag);
        SnapshotMeta { id, last, time, membership, membership_log_id, size_bytes, without_state }
    });
    let parts = (any::<u64>(), snapshot, any::<u64>(), bytes(), any::<bool>());
    parts.prop_map(|(term, snapshot, offset, data, done)| {
        Message::InstallSnapshot(InstallSnapshot { term: Term(term), snapshot, offset, data, done })
    })
}

fn change() -> impl Strategy<Value = MembershipChange> {
    let step = (any::<u64>(), any::<u8>(), ".{0,9}");
    vec(step, 0..5).prop_map(|steps| {
        steps.into_iter().fold(MembershipChange::new(), |change, (node, kind, address)| {
            let node = NodeId(node);
            match kind % 7 {
                0 => change.add_learner(node, address),
                1 => change.promote(node),
                2 => change.demote(node),
                3 => change.remove(node),
                4 => change.add_witness(node, address),
                5 => change.set_priority(node, kind),
                _ => change.set_address(node, address),
            }
        })
    })
}

fn change_outcome() -> impl Strategy<Value = Result<LogId, ChangeError>> {
    let node = || any::<u64>().prop_map(NodeId);
    prop_oneof![
        log_id().prop_map(Ok),
        option::of(node()).prop_map(|leader| Err(ChangeError::NotLeader { leader })),
        node().prop_map(|node| Err(ChangeError::Invalid(MembershipError::Duplicate(node)))),
        Just(Err(ChangeError::Invalid(MembershipError::NoEligibleLeader))),
        (node(), any::<u64>(), any::<u64>()).prop_map(|(node, lag, lag_max)| Err(ChangeError::Lagging {
            node,
            lag,
            lag_max
        })),
        vec(node(), 0..4).prop_map(|silent| Err(ChangeError::NoQuorum { silent })),
        Just(Err(ChangeError::InProgress))
    ]
}

fn message() -> impl Strategy<Value = Message> {
    let result = prop_oneof![(log_id(), bytes()).prop_map(Ok), write_error().prop_map(Err)];
    let term = || any::<u64>().prop_map(Term);
    let flag = any::<bool>;
    prop_oneof![
        (term(), log_id(), flag(), flag()).prop_map(|(term, last_log_id, pre_vote, leadership_transfer)| {
            Message::RequestVote(RequestVote { term, last_log_id, pre_vote, leadership_transfer })
        }),
        (term(), flag(), flag()).prop_map(|(term, vote_granted, pre_vote)| {
            Message::RequestVoteReply(RequestVoteReply { term, vote_granted, pre_vote })
        }),
        append(),
        (term(), any::<u64>(), flag(), readiness(), outcome()).prop_map(
            |(term, round, fenced, readiness, outcome)| {
                Message::AppendEntriesReply(AppendEntriesReply { term, round, fenced, readiness, outcome })
            }
        ),
        term().prop_map(|term| Message::TimeoutNow(TimeoutNow { term })),
        (term(), any::<u64>()).prop_map(|(term, id)| Message::ReadIndex(ReadIndex { term, id: ReadId(id) })),
        (term(), any::<u64>(), option::of(any::<u64>())).prop_map(|(term, id, index)| {
            let read_index = index.map(LogIndex);
            Message::ReadIndexReply(ReadIndexReply { term, id: ReadId(id), read_index })
        }),
        install(),
        (term(), any::<u64>(), any::<u64>(), flag()).prop_map(
            |(term, snapshot_id, next_offset, installed)| {
                let reply = InstallSnapshotReply { term, snapshot_id, next_offset, installed };
                Message::InstallSnapshotReply(reply)
            }
        ),
        (any::<u64>(), vec(bytes(), 0..9))
            .prop_map(|(id, commands)| Message::ForwardWrites(ForwardWrites { id, commands })),
        (any::<u64>(), vec(result, 0..9))
            .prop_map(|(id, results)| Message::ForwardWritesReply(ForwardWritesReply { id, results })),
        ".{0,40}".prop_map(|address| Message::AnnounceAddress(AnnounceAddress { address })),
        (any::<u64>(), change()).prop_map(|(id, change)| Message::ForwardMembershipChange(
            ForwardMembershipChange { id, change }
        )),
        (any::<u64>(), change_outcome()).prop_map(|(id, result)| Message::ForwardMembershipChangeReply(
            ForwardMembershipChangeReply { id, result }
        )),
        any::<u64>().prop_map(|node| Message::IdentityMismatch(IdentityMismatch::ReplacedDisk {
            node: NodeId(node)
        })),
        (any::<u64>(), any::<u64>()).prop_map(|(node, other)| {
            let (node, refused_by) = (NodeId(node), NodeId(other));
            Message::IdentityMismatch(IdentityMismatch::DifferentCluster { node, refused_by })
        }),
    ]
}

fn batch() -> impl Strategy<Value = Vec<Envelope>> {
    let identity = (any::<u64>(), any::<u64>());
    let identity = identity.prop_map(|(incarnation, genesis)| SenderIdentity { incarnation, genesis });
    let envelope = (any::<u32>(), any::<u64>(), any::<u64>(), identity, message());
    let envelope = envelope.prop_map(|(group, from, to, identity, message)| Envelope {
        group: GroupId(group),
        from: NodeId(from),
        to: NodeId(to),
        identity,
        message,
    });
    vec(envelope, 0..6)
}

/// Returns the fenced blocks of a page, or of the comments of a source file.
fn blocks(text: &str) -> Vec<String> {
    let lines: Vec<&str> = text.lines().map(|line| line.trim_start_matches("//!").trim()).collect();
    lines.split(|line| line.starts_with("```")).skip(1).step_by(2).map(|block| block.join("\n")).collect()
}

#[test]
fn the_page_about_the_wire_format_is_correct() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(package.join("FORMAT.md")).unwrap();
    let source = fs::read_to_string(package.join("src/wire/mod.rs")).unwrap();
    let shown = blocks(&page);
    for documented in blocks(&source) {
        assert!(shown.contains(&documented), "the page shows:\n{documented}");
    }
    let frame = frame_of(&[Envelope {
        group: GroupId(0),
        ..envelope(Message::TimeoutNow(TimeoutNow { term: Term(4) }))
    }]);
    let bytes: Vec<String> = frame.iter().map(|byte| format!("{byte:02x}")).collect();
    let words = |block: &String| {
        let left = block.lines().filter_map(|line| line.split("  ").next()).collect::<Vec<_>>().join(" ");
        left.split(' ').map(str::to_owned).collect::<Vec<String>>()
    };
    assert!(shown.iter().any(|block| words(block) == bytes), "the page shows: {}", bytes.join(" "));
}

fn size_of(batch: &[Envelope]) -> usize {
    let mut frame = BytesMut::new();
    encode(batch, &FrameLimits::default(), &mut frame).unwrap();
    frame.len()
}

proptest! {
    #[test]
    fn a_decoded_batch_equals_the_original(batch in batch()) {
        assert_eq!(read(&frame_of(&batch)), Ok(batch));
    }

    #[test]
    fn random_bytes_are_an_error(bytes in vec(any::<u8>(), 0..200)) {
        assert!(read(&bytes.into()).is_err());
    }

    #[test]
    fn random_bytes_after_a_valid_header_never_cause_a_panic(
        count in 0..4_u32,
        bytes in vec(any::<u8>(), 0..200),
    ) {
        let frame = with_valid_header([&[0; 12][..], &count.to_le_bytes(), &bytes].concat());
        if let Ok(batch) = read(&frame) {
            assert_eq!(frame_of(&batch), frame);
        }
    }

    #[test]
    fn a_frame_with_a_wrong_byte_is_an_error(
        batch in batch(),
        at in any::<usize>(),
        change in 1..=255_u8,
    ) {
        let mut frame = frame_of(&batch).to_vec();
        let at = at % frame.len();
        frame[at] ^= change;
        assert!(read(&frame.into()).is_err());
    }

    #[test]
    fn an_incomplete_frame_is_an_error(batch in batch(), at in any::<usize>()) {
        let frame = frame_of(&batch);
        assert!(read(&frame.slice(..at % frame.len())).is_err());
    }

    #[test]
    fn a_changed_frame_with_a_valid_checksum_never_causes_a_panic(
        batch in batch(),
        changes in vec((any::<usize>(), any::<u8>()), 1..5),
    ) {
        let mut frame = frame_of(&batch).to_vec();
        for (at, value) in changes {
            let at = at % frame.len();
            frame[at] = value;
        }
        // The result can be a valid frame. If so, it must be possible to encode its content again.
        if let Ok(batch) = read(&with_valid_header(frame)) {
            frame_of(&batch);
        }
    }

    #[test]
    fn frames_are_as_full_as_the_limits_allow(
        batch in batch(),
        room in any::<u16>(),
        envelopes_max in 1..7_usize,
    ) {
        let largest = batch.iter().map(|envelope| size_of(std::slice::from_ref(envelope))).max();
        let bytes_max = largest.unwrap_or_default() + usize::from(room) % (size_of(&batch) + 1);
        let mut limits = FrameLimits::default().with_frame_bytes_max(bytes_max);
        limits.envelopes_max = envelopes_max;
        let (mut sent, mut arrived) = (0, Vec::new());
        while sent < batch.len() {
            let mut frame = BytesMut::new();
            let count = encode(&batch[sent..], &limits, &mut frame).unwrap();
            assert!(count > 0 && count <= envelopes_max && frame.len() <= bytes_max);
            assert_eq!(frame.len(), size_of(&batch[sent..sent + count]), "the frame contains nothing else");
            decode(&frame.freeze(), &limits, &mut arrived).unwrap();
            sent += count;
            assert_eq!(arrived.len(), sent);
            let one_more = batch.get(..=sent).map(|batch| size_of(&batch[sent - count..]));
            assert!(count == envelopes_max || one_more.is_none_or(|bytes| bytes > bytes_max));
        }
        assert_eq!(arrived, batch);
    }
}
