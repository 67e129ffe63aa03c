//! The gateway's copy of the access keys and buckets. The copy is complete, so a lookup of an unknown name stores
//! nothing. The leader confirms the copy every second, and sends only a part that has changed. The settings of
//! all buckets would not fit into one message, so those of each bucket are fetched at the first use of a revision.

mod source;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::catalog::{self as wire, BucketCreation, GatewayRequest, LifecycleRules, SettingsRevision};
use cairn_proto::typed;
use cairn_runtime::telemetry::metric_names::S3_CATALOG_FETCHES;
use parking_lot::RwLock;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use self::source::Source;
use crate::accounts::{AccessKey, Bucket, Catalog, Settings};

/// A request sees every change of the catalog that was made at least this long before the request arrived.
pub const MAX_AGE: Duration = Duration::from_secs(2);
/// The minimum time between two fetches. It bounds the load that requests with unknown names put on the leader.
pub const FETCH_SPACING: Duration = Duration::from_millis(20);
/// The interval of the background fetches. It is below [`MAX_AGE`], so requests do not normally wait for a fetch.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the whole catalog is fetched. A directory can move into the gateway's grant or out of it,
/// which changes no version.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The catalog as the leader last reported it.
#[derive(Default)]
struct Contents {
    /// When the last successful fetch was sent. The contents reflect all earlier changes.
    confirmed: Option<Instant>,
    key_version: Option<u64>,
    bucket_version: Option<u64>,
    keys: HashMap<String, Arc<AccessKey>>,
    buckets: BTreeMap<String, Bucket>,
    /// The directories of the buckets.
    directories: HashSet<InodeId>,
    /// An entry for the current revision of each bucket that has settings.
    settings: HashMap<(InodeId, SettingsRevision), Arc<OnceLock<Arc<Settings>>>>,
}

impl Contents {
    fn replace_buckets(&mut self, version: u64, all: Vec<(wire::Bucket, Option<SettingsRevision>)>) {
        self.directories = all.iter().map(|(bucket, _)| bucket.directory).collect();
        let mut known = std::mem::take(&mut self.settings);
        let current = all.iter().filter_map(|(bucket, revision)| Some((bucket.directory, (*revision)?)));
        self.settings = current.map(|id| (id, known.remove(&id).unwrap_or_default())).collect();
        (self.bucket_version, self.buckets) = (Some(version), all.into_iter().map(bucket_entry).collect());
    }
}

/// The history of the fetches.
#[derive(Default)]
struct Fetches {
    last_sent: Option<Instant>,
    last_reload: Option<Instant>,
    /// The time and the error of the last failure.
    failure: Option<(Instant, ClientError)>,
}

/// The catalog of a cluster.
pub struct ClusterCatalog {
    source: Arc<dyn Source>,
    contents: RwLock<Contents>,
    /// The lock is held during a fetch, so concurrent requests share one.
    fetches: Mutex<Fetches>,
}

impl ClusterCatalog {
    /// Creates the catalog that a session has access to. It is fetched at the first use.
    pub fn of(client: Client) -> Arc<Self> {
        Self::with_source(Arc::new(client))
    }

    fn with_source(source: Arc<dyn Source>) -> Arc<Self> {
        Arc::new(Self { source, contents: RwLock::default(), fetches: Mutex::default() })
    }

    /// Fails unless the gateway has a current copy of the catalog or can fetch one.
    pub async fn check(&self) -> Result<(), ClientError> {
        self.confirm(MAX_AGE).await
    }

    /// Keeps the copy current, and logs when that starts to fail or works again. Never returns.
    pub async fn keep_current(self: Arc<Self>) {
        let mut is_failing = false;
        loop {
            sleep(REFRESH_INTERVAL).await;
            let result = self.confirm(Duration::ZERO).await;
            match &result {
                Err(error) if !is_failing => tracing::error!(%error, "cannot read the access keys; requests will fail"),
                Ok(()) if is_failing => tracing::info!("the access keys can be read again"),
                _ => {}
            }
            is_failing = result.is_err();
        }
    }

    /// Ensures that the copy reflects all changes that were made at least `max_age` before this call.
    async fn confirm(&self, max_age: Duration) -> Result<(), ClientError> {
        let called = Instant::now();
        let is_confirmed = || self.contents.read().confirmed.is_some_and(|confirmed| confirmed + max_age > called);
        if is_confirmed() {
            return Ok(());
        }
        let mut fetches = self.fetches.lock().await;
        if is_confirmed() {
            return Ok(());
        }
        // The requests that have waited for a failed fetch share its error. Otherwise their timeouts would add up.
        if let Some((_, error)) = fetches.failure.as_ref().filter(|(failed, _)| *failed > called) {
            return Err(error.clone());
        }
        if let Some(next) = fetches.last_sent.map(|sent| sent + FETCH_SPACING).filter(|next| *next > Instant::now()) {
            sleep_until(next).await;
        }
        let result = self.fetch(&mut fetches).await;
        fetches.failure = result.clone().err().map(|error| (Instant::now(), error));
        result
    }

    async fn fetch(&self, fetches: &mut Fetches) -> Result<(), ClientError> {
        let sent = *fetches.last_sent.insert(Instant::now());
        let reloads = fetches.last_reload.is_none_or(|last| sent >= last + RELOAD_INTERVAL);
        let request = {
            let known = self.contents.read();
            let (keys, buckets) = if reloads { (None, None) } else { (known.key_version, known.bucket_version) };
            typed!(GatewayRequest::FetchAll { keys, buckets })
        };
        metrics::counter!(S3_CATALOG_FETCHES).increment(1);
        let (keys, buckets) = request.expected.of(self.source.ask(request.message).await?)?;
        let keys = keys.map(|(version, keys)| (Some(version), keys.into_iter().map(key_entry).collect()));
        let contents = &mut *self.contents.write();
        if let Some(keys) = keys {
            (contents.key_version, contents.keys) = keys;
        }
        if let Some((version, all)) = buckets {
            contents.replace_buckets(version, all);
        }
        contents.confirmed = Some(sent);
        if reloads {
            fetches.last_reload = Some(sent);
        }
        Ok(())
    }
}

fn key_entry((key, creation): (wire::AccessKey, BucketCreation)) -> (String, Arc<AccessKey>) {
    let (wire::Credentials { id, secret }, folder) = (key.credentials, key.folder);
    let wire::KeyUser { uid, gid, groups, read_only } = key.user;
    let user = AccessKey::of_user(uid, gid, groups);
    (id.clone(), Arc::new(AccessKey { id, secret, folder, read_only, creation, ..user }))
}

fn bucket_entry((bucket, revision): (wire::Bucket, Option<SettingsRevision>)) -> (String, Bucket) {
    let wire::Bucket { name, directory, created } = bucket;
    (name.clone(), Bucket { name, directory, created, revision })
}

#[async_trait]
impl Catalog for ClusterCatalog {
    async fn key(&self, id: &str) -> Result<Option<Arc<AccessKey>>, ClientError> {
        // A key that is missing from the copy may have been created a moment ago.
        let is_known = self.contents.read().keys.contains_key(id);
        self.confirm(if is_known { MAX_AGE } else { Duration::ZERO }).await?;
        Ok(self.contents.read().keys.get(id).cloned())
    }

    async fn bucket(&self, name: &str, fresh: bool) -> Result<Option<Bucket>, ClientError> {
        self.confirm(if fresh { Duration::ZERO } else { MAX_AGE }).await?;
        Ok(self.contents.read().buckets.get(name).cloned())
    }

    async fn buckets(&self) -> Result<Vec<Bucket>, ClientError> {
        self.confirm(Duration::ZERO).await?;
        Ok(self.contents.read().buckets.values().cloned().collect())
    }

    async fn known_key(&self, id: &str) -> Result<Option<Arc<AccessKey>>, ClientError> {
        self.confirm(MAX_AGE).await?;
        Ok(self.contents.read().keys.get(id).cloned())
    }

    fn configured_buckets(&self) -> Vec<Bucket> {
        self.contents.read().buckets.values().filter(|bucket| bucket.revision.is_some()).cloned().collect()
    }

    fn configured_bucket(&self, name: &str) -> Option<Bucket> {
        self.contents.read().buckets.get(name).filter(|bucket| bucket.revision.is_some()).cloned()
    }

    fn is_bucket(&self, directory: InodeId) -> bool {
        self.contents.read().directories.contains(&directory)
    }

    async fn settings(&self, bucket: &Bucket) -> Result<Arc<Settings>, ClientError> {
        let Some(revision) = bucket.revision else { return Ok(Arc::default()) };
        let cell = self.contents.read().settings.get(&(bucket.directory, revision)).cloned().unwrap_or_default();
        if let Some(known) = cell.get() {
            return Ok(known.clone());
        }
        // Concurrent requests each ask the leader. If they took turns, their timeouts would add up in an outage.
        let request = typed!(GatewayRequest::Settings { directory: bucket.directory });
        let fetched = request.expected.of(self.source.ask(request.message).await?)?;
        Ok(cell.get_or_init(|| Arc::new(fetched.into())).clone())
    }

    async fn steady_time(&self, since: Timestamp) -> Result<Timestamp, ClientError> {
        let request = typed!(GatewayRequest::SteadyTime { since });
        Ok(request.expected.of(self.source.ask(request.message).await?)?)
    }

    async fn add_bucket(&self, name: &str, directory: InodeId, key: &str) -> Result<(), ClientError> {
        let request = GatewayRequest::CreateBucket { name: name.to_owned(), directory, key: key.to_owned() };
        self.source.ask(request).await.map(drop)
    }

    async fn set_lifecycle(&self, directory: InodeId, lifecycle: Option<LifecycleRules>) -> Result<(), ClientError> {
        self.source.ask(GatewayRequest::SetLifecycle { directory, lifecycle }).await?;
        // This gateway's next response must follow the new rules.
        self.confirm(Duration::ZERO).await
    }
}
