//! Records what each thread is doing at the moment.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use cairn_proto::codec;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::chunk_control::ChunkControlRequest;
use cairn_proto::protocol::joining::JoiningRequest;
use cairn_proto::protocol::metadata::MetadataRequest;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

/// Something that can keep a thread, or the whole server, from doing other work.
#[derive(Clone)]
pub enum Activity {
    /// The handler of a request runs without yielding. The bytes are the encoded message.
    Request(Service, Bytes),
    /// The background worker with this name runs without yielding.
    Worker(&'static str),
    /// The state machine executes commands.
    Apply,
    /// The storage engine takes the changes of a transaction.
    Write,
    /// The state is saved as a Raft snapshot.
    Checkpoint,
    /// The Raft log is synced.
    Log,
    /// The threads that serve requests run no new task, and no single request is the reason.
    Runtime,
    /// No thread of the process runs.
    Suspended,
}

impl Activity {
    /// Returns the value of the metric's label `cause`.
    pub(super) fn cause(&self) -> &'static str {
        match self {
            Self::Request(..) => "request",
            Self::Worker(_) => "worker",
            Self::Apply => "apply",
            Self::Write => "write",
            Self::Checkpoint => "checkpoint",
            Self::Log => "log",
            Self::Runtime => "runtime",
            Self::Suspended => "suspended",
        }
    }

    /// Explains a stall in this activity.
    pub(super) fn explain(&self) -> String {
        match self {
            Self::Request(service, message) => {
                format!("the request {} occupies a thread that serves requests", request_name(*service, message))
            }
            Self::Worker(name) => format!("the worker {name} keeps the other workers from running"),
            Self::Apply => "changes wait for a slow command".to_owned(),
            Self::Write => "changes wait for the metadata state, whose disk cannot keep up".to_owned(),
            Self::Checkpoint => "changes wait for a Raft snapshot to be written to the disk".to_owned(),
            Self::Log => "changes wait for the disk to sync the Raft log".to_owned(),
            Self::Runtime => "the threads that serve requests are overloaded or blocked".to_owned(),
            Self::Suspended => "the process was suspended or got no processor time".to_owned(),
        }
    }
}

/// Returns the service and the type of a request. The fields are left out, because they can contain secrets.
fn request_name(service: Service, message: &[u8]) -> String {
    fn variant<T: DeserializeOwned + Debug>(message: &[u8]) -> Option<String> {
        let text = format!("{:?}", codec::decode::<T>(message).ok()?);
        Some(text.chars().take_while(char::is_ascii_alphanumeric).collect())
    }
    let variant = match service {
        Service::Metadata => variant::<MetadataRequest>(message),
        Service::ChunkControl => variant::<ChunkControlRequest>(message),
        Service::Admin => variant::<AdminRequest>(message),
        Service::Joining => variant::<JoiningRequest>(message),
        Service::Raft | Service::Chunk => None,
    };
    variant.map_or_else(|| format!("{service:?}"), |variant| format!("{service:?}::{variant}"))
}

/// Identifies one execution of an activity by the number of its thread and its number on that thread.
pub(super) type ActivityId = (u64, u64);

/// The mark of one thread.
#[derive(Default)]
struct Slot {
    id: ActivityId,
    current: Option<Activity>,
}

/// The number of threads that have ever had a slot, and the slots of those that may still exist.
static SLOTS: Mutex<(u64, Vec<Weak<Mutex<Slot>>>)> = Mutex::new((0, Vec::new()));

thread_local! {
    static OWN: Arc<Mutex<Slot>> = {
        let (threads, slots) = &mut *SLOTS.lock();
        *threads += 1;
        let slot = Arc::new(Mutex::new(Slot { id: (*threads, 0), current: None }));
        slots.retain(|slot| slot.strong_count() > 0);
        slots.push(Arc::downgrade(&slot));
        slot
    };
}

/// Ends an activity when it is dropped. It belongs to its thread, so it cannot be held across an `await`.
pub struct Mark(PhantomData<*const ()>);

/// Marks the calling thread as busy with an activity, until the result is dropped. Activities do not nest.
#[must_use]
pub fn begin(activity: Activity) -> Mark {
    OWN.with(|slot| {
        let mut slot = slot.lock();
        slot.id.1 += 1;
        slot.current = Some(activity);
    });
    Mark(PhantomData)
}

impl Drop for Mark {
    fn drop(&mut self) {
        OWN.with(|slot| slot.lock().current = None);
    }
}

/// Returns the activities that are in progress on all threads.
pub(super) fn in_progress() -> Vec<(ActivityId, Activity)> {
    let slots = Vec::from_iter(SLOTS.lock().1.iter().filter_map(Weak::upgrade));
    let current = |slot: &Arc<Mutex<Slot>>| {
        let slot = slot.lock();
        Some((slot.id, slot.current.clone()?))
    };
    slots.iter().filter_map(current).collect()
}
