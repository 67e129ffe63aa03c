//! How old the copy of the catalog may be, and how often the leader is asked.

use cairn_proto::protocol::FsError;
use cairn_proto::protocol::catalog::{BucketSettings, Credentials, GatewayReply, KeyUser};
use futures::future::join_all;
use parking_lot::Mutex;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(1);

/// A leader that has at most one key, with the ID `a`.
#[derive(Default)]
struct Leader(Mutex<State>);

#[derive(Default)]
struct State {
    has_key: bool,
    is_down: bool,
    fetches: u32,
    reloads: u32,
}

#[async_trait]
impl Source for Leader {
    async fn ask(&self, request: GatewayRequest) -> Result<GatewayReply, ClientError> {
        let GatewayRequest::FetchAll { keys: known, .. } = request else { panic!("{request:?}") };
        let reply = {
            let mut state = self.0.lock();
            state.fetches += 1;
            state.reloads += u32::from(known.is_none());
            let key = wire::AccessKey {
                credentials: Credentials { id: "a".into(), secret: "s".into() },
                user: KeyUser { uid: 1, gid: 2, groups: Vec::new(), read_only: false },
                folder: InodeId::ROOT,
            };
            let version = u64::from(state.has_key);
            let keys = (known != Some(version))
                .then(|| (version, Vec::from_iter(state.has_key.then_some((key, BucketCreation::Allowed)))));
            if state.is_down { Err(FsError::Io.into()) } else { Ok(GatewayReply::WholeCatalog { keys, buckets: None }) }
        };
        sleep(ROUND_TRIP).await;
        reply
    }
}

fn start() -> (Arc<Leader>, Arc<ClusterCatalog>) {
    let leader = Arc::new(Leader(Mutex::new(State { has_key: true, ..State::default() })));
    (leader.clone(), ClusterCatalog::with_source(leader))
}

async fn has_key(catalog: &ClusterCatalog) -> bool {
    catalog.key("a").await.unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn a_removed_key_works_until_the_copy_is_too_old_and_a_new_key_works_at_once() {
    let (leader, catalog) = start();
    assert!(has_key(&catalog).await);
    leader.0.lock().has_key = false;
    sleep(MAX_AGE - 2 * ROUND_TRIP).await;
    assert!(has_key(&catalog).await);
    assert_eq!(leader.0.lock().fetches, 1);
    sleep(ROUND_TRIP).await;
    assert!(!has_key(&catalog).await);
    leader.0.lock().has_key = true;
    assert!(has_key(&catalog).await);
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_an_old_copy_is_not_used_and_requests_share_the_failure() {
    let (leader, catalog) = start();
    assert!(has_key(&catalog).await);
    leader.0.lock().is_down = true;
    sleep(MAX_AGE).await;
    assert!(join_all((0..100).map(|_| catalog.key("a"))).await.iter().all(Result::is_err));
    assert_eq!(leader.0.lock().fetches, 2);
    leader.0.lock().is_down = false;
    assert!(has_key(&catalog).await);
}

#[tokio::test(start_paused = true)]
async fn unknown_keys_share_fetches_and_are_not_stored() {
    let ((leader, catalog), begun) = (start(), Instant::now());
    let ask = async |client: u32| {
        for number in 0..20 {
            assert!(catalog.key(&format!("{client}-{number}")).await.unwrap().is_none());
        }
    };
    join_all((0..200).map(ask)).await;
    let fetches = leader.0.lock().fetches;
    assert!(fetches <= 41 && FETCH_SPACING * (fetches - 1) <= begun.elapsed(), "{fetches} in {:?}", begun.elapsed());
    assert_eq!(catalog.contents.read().keys.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn requests_do_not_wait_while_the_copy_is_kept_current() {
    let (leader, catalog) = start();
    catalog.check().await.unwrap();
    cairn_runtime::task::spawn(catalog.clone().keep_current());
    for (pause, reloads) in [(RELOAD_INTERVAL - REFRESH_INTERVAL, 1), (2 * REFRESH_INTERVAL, 2)] {
        sleep(pause).await;
        let asked = Instant::now();
        assert!(has_key(&catalog).await);
        assert_eq!((asked.elapsed(), leader.0.lock().reloads), (Duration::ZERO, reloads));
    }
}

/// A leader with the bucket `b`. The number is the revision of its settings, and the number of their prefixes.
#[derive(Default)]
struct Configured {
    revision: Mutex<u64>,
    settings_sent: Mutex<u32>,
}

#[async_trait]
impl Source for Configured {
    async fn ask(&self, request: GatewayRequest) -> Result<GatewayReply, ClientError> {
        let (revision, now) = (*self.revision.lock(), Timestamp { seconds: 0, nanos: 0 });
        if let GatewayRequest::Settings { .. } = request {
            *self.settings_sent.lock() += 1;
            let user = KeyUser { uid: 1, gid: 1, groups: Vec::new(), read_only: true };
            let reads = wire::AnonymousReads { user, prefixes: vec![String::new(); revision as usize], may_list: true };
            let settings = Box::new(BucketSettings { anonymous: Some(reads), ..BucketSettings::default() });
            return Ok(GatewayReply::Settings(settings));
        }
        let bucket = wire::Bucket { name: "b".into(), directory: InodeId(5), created: now };
        let buckets = vec![(bucket, (revision > 0).then_some((revision, now)))];
        Ok(GatewayReply::WholeCatalog { keys: None, buckets: Some((revision, buckets)) })
    }
}

#[tokio::test(start_paused = true)]
async fn settings_are_fetched_once_for_each_revision() {
    let leader = Arc::new(Configured::default());
    let catalog = ClusterCatalog::with_source(leader.clone());
    for (revision, sent) in [(0, 0), (1, 1), (1, 1), (2, 2), (0, 2)] {
        *leader.revision.lock() = revision;
        sleep(MAX_AGE).await;
        let bucket = catalog.bucket("b", false).await.unwrap().unwrap();
        let settings = catalog.settings(&bucket).await.unwrap();
        assert_eq!(settings.anonymous.as_ref().map_or(0, |reads| reads.prefixes.len() as u64), revision);
        assert_eq!(*leader.settings_sent.lock(), sent);
        assert_eq!(catalog.contents.read().settings.len(), usize::from(revision > 0));
    }
}
