//! What a release sends and writes into its Raft log keeps its bytes: the shape of every message is compared
//! with the shape at that release. An enum may have more variants behind the old ones; nothing else may
//! differ. `CAIRN_WRITE_SHAPES=1` writes the file of a release anew.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use cairn_common::extent::ExtentContent;
use cairn_common::posix_acl::AclKind;
use cairn_common::protocol::admin::{AdminReply, AdminRequest, LeasesOf, NodeState};
use cairn_common::protocol::chunk::{ChunkReply, ChunkRequest, Encoding, GotRange, PutOutcome};
use cairn_common::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest};
use cairn_common::protocol::locks::{LockKind, LockWait};
use cairn_common::protocol::metadata::{
    AllocateMode, MetadataReply, MetadataRequest, Mutation, MutationResult, NewNode, NodeKind, OpenMode, Query,
    QueryResult, RenameMode, SessionEvent, TimeChange, XattrMode,
};
use cairn_common::protocol::weights::Weighed;
use cairn_common::protocol::{FsError, Role, ServiceError};
use cairn_meta::namespace::command::{Action, Command};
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

/// The standard library's, which stands for several types under one name.
const RESULT: &str = "Result";

fn shapes_now() -> Shapes {
    match traced().registry() {
        Err(Error::MissingVariants(names)) => assert_eq!(names, [RESULT], "list these enums, too"),
        other => panic!("{other:?}"),
    }
    let mut shapes = traced().registry_unchecked();
    shapes.remove(RESULT);
    shapes
}

fn traced() -> Tracer {
    trace_all![
        // Enums inside of others first: whoever contains them needs to see one variant only.
        SocketAddr,
        Role,
        FsError,
        AclKind,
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
        SessionEvent,
        MetadataRequest,
        MetadataReply,
        Encoding,
        GotRange,
        PutOutcome,
        ChunkRequest,
        ChunkReply,
        ChunkControlRequest,
        ChunkControlReply,
        LeasesOf,
        NodeState,
        Weighed,
        AdminRequest,
        AdminReply,
        Action,
        Command,
    ]
}

/// What differs in a way that older programs would notice.
fn breaks(released: &Shapes, now: &Shapes) -> Vec<String> {
    let differs = |name: &String, old: &ContainerFormat| match (old, now.get(name)) {
        (ContainerFormat::Enum(old), Some(ContainerFormat::Enum(new))) => {
            let changed = old.iter().find(|(number, variant)| new.get(*number) != Some(*variant));
            changed.map(|(_, variant)| format!("{name}::{} is another", variant.name))
        }
        (old, Some(new)) if old == new => None,
        (_, Some(_)) => Some(format!("{name} is another")),
        (_, None) => Some(format!("{name} is gone")),
    };
    released.iter().filter_map(|(name, old)| differs(name, old)).collect()
}

#[test]
fn messages_of_the_release_keep_their_bytes() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("frozen/cairn-1.json");
    let now = shapes_now();
    if std::env::var_os("CAIRN_WRITE_SHAPES").is_some() {
        std::fs::write(&file, serde_json::to_string(&now).expect("JSON") + "\n").expect("written");
    }
    let released: Shapes = serde_json::from_str(&std::fs::read_to_string(&file).expect("shapes")).expect("JSON");
    assert!(released.len() > 90, "only {} types", released.len());
    let breaks = breaks(&released, &now);
    assert!(breaks.is_empty(), "older programs cannot read these any more; append a variant instead: {breaks:#?}");
}

#[test]
fn a_change_of_an_old_message_is_found() {
    let released = shapes_now();
    let mut now = released.clone();
    let Some(ContainerFormat::Enum(variants)) = now.get_mut("ServiceError") else { panic!("an enum") };
    let last = *variants.keys().next_back().expect("variants");
    let removed = variants.remove(&last).expect("the last one");
    assert_eq!(breaks(&released, &now).len(), 1);
    assert!(breaks(&now, &released).is_empty(), "one more variant, {}, does no harm", removed.name);
}
