//! The staged volumes of a node, by their mount points.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_proto::block::BlockHash;
use cairn_runtime::durable_file;
use cairn_runtime::held_mount::HeldMount;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;

use super::volume::{Staging, Volume};
use crate::arguments::HolderRole;
use crate::error::Error;
use crate::socket;

/// Receives a volume whose mount has ended without a process, and the descriptors of that mount.
type OnAbandoned = Box<dyn Fn(Arc<Volume>, HeldMount) -> BoxFuture<'static, ()> + Send + Sync>;

pub(crate) struct Holder {
    sockets: PathBuf,
    /// How long a mount waits for a process, and how long a stopping role waits for another holder.
    pub(crate) timeout: Duration,
    volumes: Mutex<HashMap<PathBuf, Arc<Volume>>>,
    /// Whether the role has taken over the volumes that existed at its start.
    pub(crate) is_ready: AtomicBool,
    /// Whether the process may exit at any moment, so that no other holder can rely on it.
    pub(crate) is_leaving: AtomicBool,
    on_abandoned: OnceLock<OnAbandoned>,
}

impl Holder {
    pub(crate) fn new(state: &Path, timeout: Duration) -> Result<Arc<Self>, Error> {
        let (volumes, is_ready, is_leaving, on_abandoned) = Default::default();
        let holder =
            Self { sockets: Self::socket_directory(state), timeout, volumes, is_ready, is_leaving, on_abandoned };
        socket::check_length(&holder.mount_socket(state))?;
        durable_file::create_private_directory(&holder.sockets)?;
        Ok(Arc::new(holder))
    }

    fn socket_directory(state: &Path) -> PathBuf {
        state.join("sockets")
    }

    /// Returns the socket of the process that has a role.
    pub(crate) fn role_socket(state: &Path, role: HolderRole) -> PathBuf {
        Self::socket_directory(state).join(if role == HolderRole::Node { "node.sock" } else { "mounts.sock" })
    }

    /// Returns the socket of the newest process of the role `mounts`, which may not have the role yet.
    pub(crate) fn newest_socket(state: &Path) -> PathBuf {
        Self::socket_directory(state).join("newest.sock")
    }

    /// Sets the function that is called when a mount has ended without a process.
    pub(crate) fn on_abandoned<F: Future<Output = ()> + Send + 'static>(
        &self,
        handle: impl Fn(Arc<Volume>, HeldMount) -> F + Send + Sync + 'static,
    ) {
        let boxed: OnAbandoned = Box::new(move |volume, held| handle(volume, held).boxed());
        self.on_abandoned.get_or_init(|| boxed);
    }

    /// Returns the handover socket for a mount point.
    pub(crate) fn mount_socket(&self, path: &Path) -> PathBuf {
        let hash = BlockHash::of(path.as_os_str().as_encoded_bytes()).0;
        let start = u64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes"));
        self.sockets.join(format!("{start:016x}.sock"))
    }

    /// Starts to hold a mount. If the holder has a connected mount for the path already, it returns that one.
    pub(crate) fn hold_mount(
        self: &Arc<Self>,
        staging: Staging,
        device: String,
        held: HeldMount,
        time_left: Option<Duration>,
    ) -> Arc<Volume> {
        let (mut volumes, path) = (self.volumes.lock(), staging.path.clone());
        match volumes.get(&path) {
            Some(known) if known.is_connected() => return known.clone(),
            Some(known) => known.end(),
            None => {}
        }
        let volume = Arc::new(Volume::new(staging, device, self.mount_socket(&path), held, time_left));
        volumes.insert(path, volume.clone());
        let (holder, followed) = (self.clone(), volume.clone());
        cairn_runtime::task::spawn(async move {
            let abandoned = followed.follow(holder.timeout).await;
            // A successor keeps the journal locked until it exits.
            followed.started().await;
            if let Some((held, handle)) = abandoned.zip(holder.on_abandoned.get()) {
                handle(followed.clone(), held).await;
            }
            holder.volumes.lock().retain(|_, volume| !Arc::ptr_eq(volume, &followed));
            followed.set_settled();
        });
        volume
    }

    /// Waits until the mounts that have ended are [settled](Volume::settled). The exit of a role ends its container,
    /// and with it a process that is saving changes.
    pub(crate) async fn settled(&self) {
        let volumes = Vec::from_iter(self.volumes.lock().values().cloned());
        let ended = join_all(volumes.iter().filter(|volume| !volume.is_connected()).map(|volume| volume.settled()));
        if tokio::time::timeout(self.timeout, ended).await.is_err() {
            tracing::error!("the process of an ended mount has not finished; its buffered changes may be lost");
        }
    }

    /// Returns the volume that is staged at a path, if its connection still exists.
    pub(crate) fn at(&self, path: &Path) -> Option<Arc<Volume>> {
        self.volumes.lock().get(path).filter(|volume| volume.is_connected()).cloned()
    }

    /// Returns the volumes whose connections still exist.
    pub(crate) fn all(&self) -> Vec<Arc<Volume>> {
        self.volumes.lock().values().filter(|volume| volume.is_connected()).cloned().collect()
    }
}
