//! What the calls of the controller share.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;

use crate::cluster::Session;
use crate::messages::CreateVolumeRequest;
use crate::pending::Pending;

/// A volume is built under this name, followed by a random number. The temporary snapshot from which a volume is cloned
/// has the same name.
pub(super) const CREATING: &str = ".creating-";

pub(super) struct Controller {
    pub(super) session: Arc<Session>,
    /// The objects of the running calls, and the names of the volumes that are being built.
    pub(super) pending: Pending,
    /// Signals that there is something to remove in the background.
    pub(super) has_removals: Notify,
    /// The creations that have failed after their caller had stopped waiting, by the name of the volume.
    pub(super) unheard_failures: Mutex<HashMap<String, (CreateVolumeRequest, Status)>>,
}
