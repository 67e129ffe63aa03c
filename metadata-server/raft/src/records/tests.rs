//! The bytes are those that clusters have, and, for as long as openraft encodes itself as it does,
//! openraft's own.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::SocketAddr;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::codec;
use cairn_proto::ids::{Incarnation, MetadataNodeId};
use cairn_proto::protocol::admin::MetadataMember;
use openraft::raft::{
    AppendError, SnapshotResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{EntryPayload, Membership};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;
use crate::log::record;
use crate::state_store::Applied;
use crate::types::{CommandBatch, Entry, LeaderId, LogId, Member, SnapshotMeta, StoredMembership, TypeConfig, Vote};

fn bytes_of(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// What a key of a cluster's log holds reads as `T`, and is written so again.
fn stored<T: Recorded>(key: &[u8], hex: &str) -> T {
    let value: T = record::decode(key, &bytes_of(hex)).unwrap();
    assert_eq!(record::encode(key, &value).unwrap(), bytes_of(hex));
    value
}

/// From the logs of two clusters of the first release.
#[test]
fn logs_of_the_first_release_are_read_and_written_byte_by_byte() {
    let members: Entry = stored(
        &record::entry_key(0),
        "019c65234d8d80756d0000020103010203030101fe1de4a9bfa50c45bae74f53a70475a128056d65746131007f789404fb0552\
         0202fe5b559f81b03a11b91949cbe811296eef056d65746132007f789404fb83520303fec6e19ad454d19e9a024fe48cd156a43a\
         056d65746133007f789404fb2d67",
    );
    let EntryPayload::Membership(members) = members.payload else { panic!("{members:?}") };
    assert_eq!(members.voter_ids().collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(members.get_node(&2).unwrap().0.name, "meta2");
    let blank: Entry = stored(&record::entry_key(1), "01f5db66ece3160ecc020100");
    assert!(matches!(blank.payload, EntryPayload::Blank) && blank.log_id.leader_id.term == 2);
    let commands: Entry = stored(
        &record::entry_key(2),
        "01dc29eaeedd4d5fa50202012c01fc528a49d6fcd378b711fdfb97cf6f867dc86d00fe53b561e5226a3f91034ce9c25f6a2729fc00\
         00010003",
    );
    let EntryPayload::Normal(batch) = commands.payload else { panic!("{commands:?}") };
    assert_eq!(batch.commands().unwrap().len(), 1);
    let vote: Vote = stored(b"mvote", "01d3a169bb4734751701010101");
    assert_eq!((vote.leader_id.term, vote.leader_id.voted_for, vote.committed), (1, 1, true));
    let committed: Option<LogId> = stored(b"mcommitted", "017c328db4ea65f7c30102fbc208");
    assert_eq!(committed.map(|at| (at.leader_id.term, at.index)), Some((2, 2242)));
}

/// From the state of a cluster of the first release.
#[test]
fn the_mark_of_a_state_of_the_first_release_is_read_and_written_byte_by_byte() {
    let detail = bytes_of(
        "0101fba808010000010101010101fe27b018f22823daa38541eff9dd4b74d3056d65746131007f633267fb516afc168a49d6fce9106819",
    );
    let applied = Applied::restore(codec::decode(&detail).unwrap()).unwrap();
    assert_eq!(applied.last.map(|at| at.index), Some(0x8a8));
    assert_eq!(codec::encode(&applied.record()).unwrap(), detail);
    // A snapshot says the same but for the time, and has an empty text behind it.
    let snapshot = SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership };
    let bytes = [&detail[..detail.len() - 10], &[0]].concat();
    assert_eq!(codec::encode(&snapshot.record()).unwrap(), bytes);
}

/// The record of a value has the bytes of the value, and gives it back.
fn same<T: Recorded + serde::Serialize + PartialEq + Debug>(value: &T) {
    let bytes = codec::encode(&value.record()).unwrap();
    assert_eq!(bytes, codec::encode(value).unwrap(), "{value:?}");
    assert_eq!(&T::restore(codec::decode(&bytes).unwrap()).unwrap(), value);
}

fn log_id() -> impl Strategy<Value = LogId> {
    (any::<u64>(), any::<u64>()).prop_map(|(term, index)| Recorded::restore(Position { term, index }).unwrap())
}

fn vote() -> impl Strategy<Value = Vote> {
    (any::<u64>(), any::<u64>(), any::<bool>())
        .prop_map(|(term, voted_for, committed)| Vote { leader_id: LeaderId { term, voted_for }, committed })
}

fn member() -> impl Strategy<Value = Member> {
    (any::<u64>(), any::<u128>(), "[a-z0-9.-]{0,70}", any::<SocketAddr>()).prop_map(|(node, life, name, address)| {
        // Scope and flow of an IPv6 address are not stored.
        let address = SocketAddr::new(address.ip(), address.port());
        Member(MetadataMember { node: MetadataNodeId(node), incarnation: Incarnation(life), name, address })
    })
}

fn membership() -> impl Strategy<Value = Membership<u64, Member>> {
    (btree_map(any::<u64>(), member(), 1..6), vec(vec(any::<prop::sample::Index>(), 1..5), 0..3)).prop_map(
        |(nodes, voters): (BTreeMap<u64, Member>, Vec<Vec<_>>)| {
            let ids: Vec<u64> = nodes.keys().copied().collect();
            let voters = voters.iter().map(|set| set.iter().map(|index| *index.get(&ids)).collect()).collect();
            Membership::new(voters, nodes).unwrap()
        },
    )
}

fn stored_membership() -> impl Strategy<Value = StoredMembership> {
    (prop::option::of(log_id()), membership()).prop_map(|(at, members)| StoredMembership::new(at, members))
}

fn entry() -> impl Strategy<Value = Entry> {
    let payload = prop_oneof![
        Just(EntryPayload::Blank),
        vec(any::<u8>(), 0..600).prop_map(|bytes| EntryPayload::Normal(CommandBatch::encoded_as(Bytes::from(bytes)))),
        membership().prop_map(EntryPayload::Membership),
    ];
    (log_id(), payload).prop_map(|(log_id, payload)| Entry { log_id, payload })
}

proptest! {
    #[test]
    fn records_on_disk_have_openrafts_bytes(
        last in prop::option::of(log_id()),
        vote in vote(),
        entry in entry(),
        members in stored_membership(),
    ) {
        same(&last);
        same(&vote);
        same(&entry);
        same(&SnapshotMeta { last_log_id: last, last_membership: members.clone() });
        let time = Timestamp { seconds: -7, nanos: 9 };
        let applied = Applied { last, membership: members.clone(), time };
        prop_assert_eq!(
            codec::encode(&applied.record()).unwrap(),
            codec::encode(&(last, members, time)).unwrap()
        );
        prop_assert_eq!(Applied::restore(applied.record()).unwrap(), applied);
    }

    #[test]
    fn records_in_the_network_have_openrafts_bytes(
        last in prop::option::of(log_id()),
        (mine, other) in (vote(), vote()),
        flag in any::<bool>(),
        node in any::<u64>(),
    ) {
        // openraft does not encode these two, so their bytes are spelled out.
        let answers = [
            (AppendAnswer::Taken, codec::encode(&0_u32)),
            (AppendAnswer::TakenUpTo(last.record()), codec::encode(&(1_u32, last))),
            (AppendAnswer::Gap, codec::encode(&2_u32)),
            (AppendAnswer::Newer(mine.record()), codec::encode(&(3_u32, mine))),
        ];
        for (answer, bytes) in answers {
            prop_assert_eq!(codec::encode(&answer).unwrap(), bytes.unwrap());
        }
        let request = VoteRequest { vote: mine, last_log_id: last, leadership_transfer_from: flag.then_some(other) };
        prop_assert_eq!(codec::encode(&Candidacy::of(&request)).unwrap(), codec::encode(&(mine, last, flag)).unwrap());
        same(&VoteResponse::<TypeConfig> { vote: mine, vote_granted: flag, last_log_id: last });
        same(&SnapshotResponse::<TypeConfig> { vote: mine });
        same(&TransferLeaderRequest::<TypeConfig>::new(mine, node, last));
        let refusals = [
            TransferLeaderError::VoteChanged { expected: mine, actual: other },
            TransferLeaderError::LogNotFlushed { expected: last, actual: None },
        ];
        same::<TransferLeaderResponse<TypeConfig>>(&Ok(()));
        refusals.into_iter().for_each(|refusal| same::<TransferLeaderResponse<TypeConfig>>(&Err(refusal)));
    }

    #[test]
    fn the_leader_gets_the_result_of_an_append((previous, last) in (log_id(), log_id()), vote in vote()) {
        let gap = AppendError::Conflict { log_id: previous, hint: None };
        let (previous, last) = (Some(previous), Some(last));
        prop_assert_eq!(AppendAnswer::of(&Ok(last), last), AppendAnswer::Taken);
        for result in [Ok(last), Ok(previous), Err(gap), Err(AppendError::HigherVote(vote))] {
            prop_assert_eq!(AppendAnswer::of(&result, last).result(previous, last), Ok(result));
        }
    }
}

#[test]
fn a_handover_overrides_only_the_promise_to_the_leader_of_the_previous_term() {
    let (candidate, leader) = (Vote::new(5, 2), Vote::new_committed(4, 1));
    let request =
        |handover, own| Candidacy { vote: candidate.record(), last: None, handover }.request_for(own).unwrap();
    let ordinary = VoteRequest::new(candidate, None);
    assert_eq!(request(true, leader), VoteRequest { leadership_transfer_from: Some(leader), ..ordinary });
    assert_eq!(request(false, leader), ordinary);
    for own in [Vote::new(4, 1), Vote::new_committed(3, 1), Vote::new_committed(5, 3)] {
        assert_eq!(request(true, own), ordinary);
    }
}

#[test]
fn what_makes_no_sense_is_refused() {
    assert!(AppendAnswer::Gap.result(None, None).is_err());
    assert!(Vote::restore(VoteRecord { term: 3, candidate: None, elected: true }).is_err());
    let members = Members { voters: vec![BTreeSet::from([7])], nodes: BTreeMap::new() };
    assert!(<Membership<u64, Member>>::restore(members).is_err(), "a voter that is nobody");
}
