//! Released messages and Raft log entries keep their bytes. `cluster-tests/frozen` has the shapes of each released wire
//! version (`cairn-N.json`) and feature level (`level-N.json`). Nothing in them may change, and an enum may gain variants
//! only after a newer version or level has been started. `CAIRN_WRITE_SHAPES=1` creates the files of the newest version
//! and level, and never overwrites one.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_cluster_tests::harness::{repository, write_to_repository};
use cairn_meta::namespace::command::{Action, CatalogChange, Command, DefragItem};
use cairn_meta::namespace::feature_level::NEWEST_FEATURE_LEVEL;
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
    AllocateMode, MetadataReply, MetadataRequest, Mutation, MutationResult, NewNode, NodeKind, OpenMode, Query,
    QueryResult, RecallScope, RenameMode, SessionEvent, TimeChange, XattrMode,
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
use cairn_proto::protocol::{FsError, Role, ServiceError, WireVersion};
use serde::de::DeserializeOwned;
use serde_reflection::{ContainerFormat, Error, Samples, Tracer, TracerConfig};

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

/// A sequence of formats of which the released ones are frozen.
struct Series {
    /// The start of its file names.
    prefix: &'static str,
    /// The numbers that have a file.
    released: &'static [u32],
    /// The newest number that these programs know.
    newest: u32,
    tracers: &'static [fn() -> Tracer],
    /// A file with no more types than this is incomplete.
    fewest_types: usize,
}

impl Series {
    fn file(&self, number: u32) -> PathBuf {
        repository(&format!("cluster-tests/frozen/{}-{number}.json", self.prefix))
    }

    /// Returns the number that new things belong to.
    fn next(&self) -> u32 {
        self.released.last().expect("a release") + 1
    }

    fn violations(&self) -> Vec<String> {
        if std::env::var_os("CAIRN_WRITE_SHAPES").is_some() && !self.file(self.newest).exists() {
            let text = serde_json::to_string(&shapes_of(self.tracers)).expect("JSON") + "\n";
            write_to_repository(&self.file(self.newest), &text);
        }
        let now = all_shapes();
        let mut found = Vec::new();
        for &number in self.released {
            let text = fs::read_to_string(self.file(number)).expect("the shapes of a release");
            let released: Shapes = serde_json::from_str(&text).expect("JSON");
            assert!(released.len() > self.fewest_types, "only {} types", released.len());
            found.extend(changes(&released, &now));
            if number == self.newest {
                found.extend(additions(&released, &now));
            }
        }
        found
    }
}

#[test]
fn released_messages_keep_their_bytes() {
    let newest = u32::try_from(WireVersion::ALL.len()).expect("a few versions");
    let versions = Series {
        prefix: "cairn",
        released: &[1, 2, 3, 4, 5, 6],
        newest,
        tracers: &[service_messages, raft_messages],
        fewest_types: 90,
    };
    let (found, next) = (versions.violations(), versions.next());
    assert!(
        found.is_empty(),
        "released wire versions are frozen. New messages belong in cairn/{next}: add it to `WireVersion`, and append \
         variants instead of changing existing ones. {found:#?}"
    );
}

#[test]
fn released_log_entries_keep_their_bytes() {
    let levels = Series {
        prefix: "level",
        released: &[5, 6, 7, 8, 9],
        newest: NEWEST_FEATURE_LEVEL,
        tracers: &[log_entries],
        fewest_types: 40,
    };
    let (found, next) = (levels.violations(), levels.next());
    assert!(
        found.is_empty(),
        "released feature levels are frozen. New commands and records belong in level {next}: raise \
         `NEWEST_FEATURE_LEVEL`, and append variants instead of changing existing ones. {found:#?}"
    );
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
