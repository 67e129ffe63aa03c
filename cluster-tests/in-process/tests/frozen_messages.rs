//! Released messages and stored data keep their bytes. `cluster-tests/frozen` has the shapes of the log entries of each
//! released feature level (`level-N.json`), and the protocol and the messages of the last release (`messages.json`).
//! For a release, `CAIRN_WRITE_SHAPES=1` adds the file of a new level, and replaces the messages once they have passed.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use cairn_cluster_tests::harness::{repository, write_to_repository};
use cairn_meta::namespace::command::{Action, CatalogChange, Command, DefragItem};
use cairn_meta::namespace::migrate::FORMAT;
use cairn_meta::raft::records::{
    AppendAnswer, AppliedRecord, Content, EntryRecord, HandoverRefusal, SnapshotRecord, VoteRecord,
};
use cairn_meta::raft::wire::{Envelope, RaftReply, RaftRequest};
use cairn_proto::extent::ExtentContent;
use cairn_proto::pools::DiskLabel;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::access_list::{AccessEntry, RecordPolicy};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, LeasesOf, NodeState};
use cairn_proto::protocol::catalog::{BucketCreation, CatalogReply, CatalogRequest, GatewayReply, GatewayRequest};
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, Encoding, GotRange, PutOutcome, ShardState};
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest};
use cairn_proto::protocol::holds::{HoldError, HoldMode, HoldReply, HoldRequest};
use cairn_proto::protocol::inspection::{InspectReply, InspectRequest};
use cairn_proto::protocol::joining::{JoiningReply, JoiningRequest};
use cairn_proto::protocol::load::LoadOrder;
use cairn_proto::protocol::locks::{LockKind, LockWait};
use cairn_proto::protocol::losses::LossKind;
use cairn_proto::protocol::management::{ManageReply, ManageRequest};
use cairn_proto::protocol::metadata::{
    AllocateMode, MetadataReply, MetadataRequest, Mutation, MutationResult, NewNode, NodeKind, OpenMode, Placement,
    Query, QueryResult, RecallScope, RenameMode, SessionEvent, TimeChange, XattrMode,
};
use cairn_proto::protocol::plan::{Change, DiskCondition};
use cairn_proto::protocol::publication::{Condition, Content as PublishedContent};
use cairn_proto::protocol::quotas::{OwnerKind, QuotaReply, QuotaRequest};
use cairn_proto::protocol::restores::{RestoreReply, RestoreRequest};
use cairn_proto::protocol::snapshot_changes::Location;
use cairn_proto::protocol::snapshots::{SnapshotReply, SnapshotRequest, SnapshotsOf};
use cairn_proto::protocol::stops::StopKind;
use cairn_proto::protocol::trash::{TrashAdminReply, TrashAdminRequest, TrashPressure, TrashReply, TrashRequest};
use cairn_proto::protocol::waiting_work::WorkKind;
use cairn_proto::protocol::weights::Weighed;
use cairn_proto::protocol::workers::WorkerState;
use cairn_proto::protocol::{FsError, PROTOCOL, Protocol, Role, ServiceError};
use cairn_proto::table_changes::TableUpdate;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_reflection::{ContainerFormat, Error, Format, FormatHolder, Samples, Tracer, TracerConfig};

/// The shape of every named type.
type Shapes = BTreeMap<String, ContainerFormat>;

/// Traces a type until all its variants have been seen.
fn trace<T: DeserializeOwned>(tracer: &mut Tracer) {
    tracer.trace_type::<T>(&Samples::new()).unwrap_or_else(|error| panic!("{}: {error}", std::any::type_name::<T>()));
}

macro_rules! trace_all {
    ($($type:ty),* $(,)?) => {{
        let mut tracer = Tracer::new(TracerConfig::default());
        $(trace::<$type>(&mut tracer);)*
        tracer
    }};
}

/// The standard library's `Result`, which stands for several types under one name.
const RESULT: &str = "Result";

/// Merges the results of several tracers. Each tracer can handle only one instance of `Result`.
fn shapes_of(tracers: &[fn() -> Tracer]) -> Shapes {
    let mut all = Shapes::new();
    for traced in tracers {
        match traced().registry() {
            Ok(_) => {}
            Err(Error::MissingVariants(names)) => assert_eq!(names, [RESULT], "list these enums, too"),
            Err(error) => panic!("{error}"),
        }
        for (name, shape) in traced().registry_unchecked().into_iter().filter(|(name, _)| name != RESULT) {
            assert_eq!(*all.entry(name.clone()).or_insert_with(|| shape.clone()), shape, "two types are named {name}");
        }
    }
    all
}

fn all_shapes() -> Shapes {
    shapes_of(&[service_messages, raft_messages, log_entries])
}

// In each list, an enum comes before the types that contain it.
fn service_messages() -> Tracer {
    trace_all![
        IpAddr,
        SocketAddr,
        Role,
        FsError,
        AclKind,
        DiskLabel,
        ServiceError,
        ExtentContent,
        LockKind,
        LockWait,
        NodeKind,
        NewNode,
        OpenMode,
        Placement,
        RenameMode,
        AllocateMode,
        XattrMode,
        TimeChange,
        Mutation,
        MutationResult,
        Query,
        QueryResult,
        RecallScope,
        SessionEvent,
        TableUpdate,
        LossKind,
        StopKind,
        Location,
        ManageRequest,
        Condition,
        PublishedContent,
        ManageReply,
        BucketCreation,
        GatewayRequest,
        GatewayReply,
        HoldMode,
        HoldError,
        HoldRequest,
        HoldReply,
        RestoreRequest,
        RestoreReply,
        TrashRequest,
        TrashReply,
        TrashPressure,
        TrashAdminRequest,
        TrashAdminReply,
        LoadOrder,
        InspectRequest,
        InspectReply,
        MetadataRequest,
        MetadataReply,
        Encoding,
        GotRange,
        PutOutcome,
        ShardState,
        ChunkRequest,
        ChunkReply,
        ChunkControlRequest,
        ChunkControlReply,
        LeasesOf,
        NodeState,
        Weighed,
        Change,
        DiskCondition,
        WorkKind,
        RecordPolicy,
        AccessEntry,
        WorkerState,
        SnapshotsOf,
        SnapshotRequest,
        SnapshotReply,
        OwnerKind,
        QuotaRequest,
        QuotaReply,
        CatalogRequest,
        CatalogReply,
        AdminRequest,
        AdminReply,
        JoiningRequest,
        JoiningReply,
    ]
}

fn raft_messages() -> Tracer {
    trace_all![SocketAddr, AppendAnswer, HandoverRefusal, RaftRequest, RaftReply, Envelope]
}

/// What metadata servers store in the encoding of messages: the Raft log, its positions, and remembered results.
fn log_entries() -> Tracer {
    trace_all![
        SocketAddr,
        Role,
        FsError,
        AclKind,
        DiskLabel,
        ExtentContent,
        LockKind,
        NodeKind,
        NewNode,
        OpenMode,
        Placement,
        RenameMode,
        AllocateMode,
        XattrMode,
        TimeChange,
        Condition,
        PublishedContent,
        Mutation,
        MutationResult,
        Weighed,
        DefragItem,
        BucketCreation,
        CatalogChange,
        HoldMode,
        cairn_meta::namespace::command::RestoreChange,
        cairn_meta::namespace::command::Use,
        TrashPressure,
        cairn_meta::namespace::command::TrashChange,
        AccessEntry,
        cairn_meta::namespace::command::SuspensionChange,
        Action,
        Command,
        Content,
        EntryRecord,
        VoteRecord,
        AppliedRecord,
        SnapshotRecord,
    ]
}

/// Returns the changes that keep the released programs from decoding what they could decode before.
fn changes(released: &Shapes, now: &Shapes) -> Vec<String> {
    let differs = |name: &String, old: &ContainerFormat| match (old, now.get(name)) {
        (ContainerFormat::Enum(old), Some(ContainerFormat::Enum(new))) => {
            let changed = old.iter().find(|(number, variant)| new.get(*number) != Some(*variant));
            changed.map(|(_, variant)| format!("{name}::{} has changed", variant.name))
        }
        (old, Some(new)) if old == new => None,
        (_, Some(_)) => Some(format!("{name} has changed")),
        (_, None) => Some(format!("{name} is gone")),
    };
    released.iter().filter_map(|(name, old)| differs(name, old)).collect()
}

/// Returns the variants that were appended to released enums.
fn additions(released: &Shapes, now: &Shapes) -> Vec<String> {
    let mut found = Vec::new();
    for (name, old) in released {
        if let (ContainerFormat::Enum(old), Some(ContainerFormat::Enum(new))) = (old, now.get(name)) {
            let added = new.iter().filter(|(number, _)| !old.contains_key(number));
            found.extend(added.map(|(_, variant)| format!("{name}::{} is new", variant.name)));
        }
    }
    found
}

/// The types that are stored outside the Raft log, with all their parts: in join tokens, in backups, in copies of the
/// access list and in send files. They stay frozen when the protocol changes.
const STORED: &[&str] = &[
    "JoinToken",
    "BackupHead",
    "AccessEntry",
    "RecordPolicy",
    "BlockHash",
    "InodeId",
    "Name",
    "NewNode",
    "NodeKind",
    "SnapshotId",
    "SnapshotUuid",
];

/// Returns the shapes of these types and of the types that they contain.
fn with_parts(all: &Shapes, names: &[&str]) -> Shapes {
    let (mut found, mut waiting) = (Shapes::new(), Vec::from_iter(names.iter().map(ToString::to_string)));
    while let Some(name) = waiting.pop() {
        if found.insert(name.clone(), all[&name].clone()).is_none() {
            let visited = all[&name].visit(&mut |format| {
                if let Format::TypeName(part) = format {
                    waiting.push(part.clone());
                }
                Ok(())
            });
            visited.expect("a complete shape");
        }
    }
    found
}

/// Returns what the messages of a release forbid: any change under its protocol, and otherwise that of a stored type.
fn forbidden_changes((protocol, released): &(Protocol, Shapes), now: &Shapes) -> Vec<String> {
    if *protocol == PROTOCOL { changes(released, now) } else { changes(&with_parts(released, STORED), now) }
}

fn file(name: &str) -> PathBuf {
    repository(&format!("cluster-tests/frozen/{name}.json"))
}

fn read<T: DeserializeOwned>(name: &str) -> T {
    serde_json::from_str(&fs::read_to_string(file(name)).expect("the shapes of a release")).expect("JSON")
}

/// Writes a file if a release is being made.
fn record(name: &str, contents: &impl Serialize) {
    if std::env::var_os("CAIRN_WRITE_SHAPES").is_some() {
        write_to_repository(&file(name), &(serde_json::to_string(contents).expect("JSON") + "\n"));
    }
}

#[test]
fn released_messages_keep_their_bytes() {
    let released: (Protocol, Shapes) = read("messages");
    assert!(released.1.len() > 250, "only {} types", released.1.len());
    let found = forbidden_changes(&released, &all_shapes());
    assert!(
        found.is_empty(),
        "stored types are frozen, and so are the messages of a released protocol. Append variants instead of changing \
         existing ones. To change a message that is not stored, raise `PROTOCOL`. {found:#?}"
    );
    record("messages", &(PROTOCOL, shapes_of(&[service_messages, raft_messages])));
}

#[test]
fn released_log_entries_keep_their_bytes() {
    let (now, mut found) = (all_shapes(), Vec::new());
    for level in 5..=FORMAT {
        let name = format!("level-{level}");
        if level == FORMAT && !file(&name).exists() {
            record(&name, &shapes_of(&[log_entries]));
            continue;
        }
        let released: Shapes = read(&name);
        assert!(released.len() > 40, "only {} types", released.len());
        found.extend(changes(&released, &now));
        if level == FORMAT {
            found.extend(additions(&released, &now));
        }
    }
    assert!(
        found.is_empty(),
        "released feature levels are frozen. New commands and records belong in an unreleased level (`FORMAT`). Append \
         variants instead of changing existing ones. {found:#?}"
    );
}

#[test]
fn only_a_new_protocol_may_change_a_message_and_none_may_change_a_stored_type() {
    let (released, mut now) = (all_shapes(), all_shapes());
    for name in ["ChunkRequest", "KeyRecord"] {
        now.insert(name.to_owned(), ContainerFormat::UnitStruct);
    }
    let found = |protocol| forbidden_changes(&(protocol, released.clone()), &now);
    assert_eq!(found(PROTOCOL), ["ChunkRequest has changed", "KeyRecord has changed"]);
    assert_eq!(found(Protocol(PROTOCOL.0 - 1)), ["KeyRecord has changed"]);
}

#[test]
fn changed_and_added_variants_are_found() {
    let longer = all_shapes();
    let mut shorter = longer.clone();
    let Some(ContainerFormat::Enum(variants)) = shorter.get_mut("ServiceError") else { panic!("an enum") };
    let (_, last) = variants.pop_last().expect("variants");
    assert_eq!(changes(&longer, &shorter), [format!("ServiceError::{} has changed", last.name)]);
    assert!(changes(&shorter, &longer).is_empty(), "an appended variant changes no existing message");
    assert_eq!(additions(&shorter, &longer), [format!("ServiceError::{} is new", last.name)]);
}
