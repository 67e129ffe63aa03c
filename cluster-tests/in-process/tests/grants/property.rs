//! Sends every kind of request, alone and in batches, under each kind of grant, about inodes that are inside, outside,
//! removed, moved away while open, or not created yet. Single requests are compared with the model, and batches with the
//! same operations one by one. `CAIRN_SEED` repeats a run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::memory_cluster::{MemoryCluster, name};
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{
    AttributeChanges, MetadataReply, MetadataRequest, Mutation, MutationResult, NewNode, OpenMode, Query, QueryResult,
    Stamp,
};
use cairn_proto::protocol::{FsError, ServiceError};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::client::{ALL_USERS, Client, Failure, NOT_ROOT, batch, open, rename};
use super::model::{ENTRY, Model, Node, Place, Terms, Verdict};
use super::requests::{self, Site, kind_of, kinds};

const GRANTS: [Terms; 8] = [
    Terms { has_folder: false, read_only: false, users: ALL_USERS },
    Terms { has_folder: true, read_only: false, users: ALL_USERS },
    Terms { has_folder: false, read_only: true, users: ALL_USERS },
    Terms { has_folder: false, read_only: false, users: NOT_ROOT },
    Terms { has_folder: true, read_only: false, users: NOT_ROOT },
    Terms { has_folder: true, read_only: false, users: (1000, 1999) },
    Terms { has_folder: true, read_only: true, users: (1000, 1999) },
    Terms { has_folder: true, read_only: false, users: (0, 1999) },
];
const IDS: [u32; 4] = [0, 0, 1500, 3000];
const FILE_MODES: [u32; 7] = [0o600, 0o644, 0o622, 0o666, 0o660, 0o640, 0o4777];
const DIRECTORY_MODES: [u32; 7] = [0o700, 0o755, 0o711, 0o770, 0o777, 0o1777, 0o1777];
/// No change has this sequence number, so one that is admitted with it changes nothing.
const OUT_OF_SEQUENCE: u64 = 1 << 40;

/// What happens to a site after the client had the chance to open its file.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Stays,
    /// The directory is moved out of the folder.
    Moved,
    /// The file and the directory are removed.
    Removed,
    /// The file is removed while another client has it open.
    Unlinked,
    /// Its inode numbers have not been given out.
    NotCreated,
}

const FATES: [Fate; 5] = [Fate::Stays, Fate::Moved, Fate::Removed, Fate::Unlinked, Fate::NotCreated];
const OPENS: [Option<OpenMode>; 3] = [None, Some(OpenMode::Read), Some(OpenMode::Write)];

#[derive(Clone, Copy, Debug)]
struct Plan {
    fate: Fate,
    open: Option<OpenMode>,
    /// The owner, group and mode of the directory and of the file.
    rights: [(u32, u32, u32); 2],
}

impl Plan {
    fn new(rng: &mut StdRng, fate: Fate, open: Option<OpenMode>) -> Self {
        let mut pick = |values: &[u32]| *values.choose(rng).expect("values");
        Self { fate, open, rights: [DIRECTORY_MODES, FILE_MODES].map(|modes| (pick(&IDS), pick(&IDS), pick(&modes))) }
    }
}

/// A cluster with a granted folder, and a client without limits that prepares the sites.
struct World {
    cluster: Arc<MemoryCluster>,
    owner: Client,
    inside: InodeId,
    outside: InodeId,
    sites: u32,
}

/// A session under the grant, and two sites for it.
struct Trial {
    guest: Client,
    model: Model,
    sites: [Site; 2],
}

impl World {
    async fn new(terms: Terms) -> Self {
        let cluster = MemoryCluster::start().await;
        let mut owner = Client::open(&cluster, "owner").await;
        let inside = owner.make(InodeId::ROOT, "inside", NewNode::Directory, 0, 0o777).await;
        let outside = owner.make(InodeId::ROOT, "outside", NewNode::Directory, 0, 0o777).await;
        cluster.grant("guest", if terms.has_folder { "/inside" } else { "/" }, terms.read_only, terms.users).await;
        Self { cluster, owner, inside, outside, sites: 0 }
    }

    async fn trial(&mut self, terms: Terms, plans: [Plan; 2]) -> Trial {
        let mut guest = Client::open(&self.cluster, "guest").await;
        let mut model = Model { terms, session: guest.session(), nodes: BTreeMap::new() };
        let first = self.site(&mut guest, &mut model, plans[0]).await;
        let second = self.site(&mut guest, &mut model, plans[1]).await;
        Trial { guest, model, sites: [first, second] }
    }

    async fn site(&mut self, guest: &mut Client, model: &mut Model, plan: Plan) -> Site {
        if plan.fate == Fate::NotCreated {
            return Site { directory: InodeId(1 << 40), file: InodeId(1 << 41) };
        }
        self.sites += 1;
        let text = self.sites.to_string();
        let directory = self.owner.make(self.inside, &text, NewNode::Directory, 0, 0o777).await;
        let file = self.owner.make(directory, ENTRY, NewNode::File, 0, 0o666).await;
        let opened = plan.open.filter(|mode| *mode == OpenMode::Read || !model.terms.read_only);
        if let Some(mode) = opened {
            guest.mutate(open(file, mode)).await.expect("the file is open to everybody");
        }
        let mut steps = Vec::new();
        for (inode, (uid, gid, mode)) in [directory, file].into_iter().zip(plan.rights) {
            let changes = AttributeChanges { uid: Some(uid), gid: Some(gid), mode: Some(mode), ..Default::default() };
            steps.push(Mutation::SetAttributes { inode, changes });
        }
        let unlink = Mutation::Unlink { parent: directory, name: name(ENTRY) };
        let (directory_place, file_place) = match plan.fate {
            Fate::Stays | Fate::NotCreated => (Some(Place::Inside), Some(Place::Inside)),
            Fate::Moved => {
                steps.push(rename(self.inside, &text, self.outside, &text));
                (Some(Place::Outside), Some(Place::Outside))
            }
            Fate::Removed => {
                steps.extend([unlink, Mutation::RemoveDirectory { parent: self.inside, name: name(&text) }]);
                (None, opened.map(|_| Place::Unlinked))
            }
            Fate::Unlinked => {
                steps.extend([open(file, OpenMode::Read), unlink]);
                (Some(Place::Inside), Some(Place::Unlinked))
            }
        };
        for step in steps {
            self.owner.mutate(step).await.expect("the owner may do everything");
        }
        if let (Some(place), (uid, gid, mode)) = (directory_place, plan.rights[0]) {
            let entry = (file_place == directory_place).then_some(file);
            model.nodes.insert(directory, Node { place, uid, gid, mode, open: None, is_directory: true, entry });
        }
        if let (Some(place), (uid, gid, mode)) = (file_place, plan.rights[1]) {
            model.nodes.insert(file, Node { place, uid, gid, mode, open: opened, is_directory: false, entry: None });
        }
        Site { directory, file }
    }

    /// What a batch and its operations one by one must leave the same.
    fn summary(&self, sites: [Site; 2]) -> Vec<Option<[u64; 5]>> {
        let found =
            sites.into_iter().flat_map(|site| [site.directory, site.file]).map(|inode| self.cluster.find(inode));
        found
            .map(|found| {
                found.map(|inode| {
                    [inode.uid.into(), inode.gid.into(), inode.mode.into(), inode.links.into(), inode.size]
                })
            })
            .collect()
    }
}

impl Trial {
    /// Every request of the trial, none of which changes an inode. With `other`, the stamp of another certificate's
    /// session, they are also sent about that session.
    fn harmless_requests(&self, other: Option<Stamp>, rng: &mut StdRng) -> Vec<MetadataRequest> {
        let [site, second] = self.sites;
        let (session, stamp) = (self.guest.session(), Stamp { sequence: OUT_OF_SEQUENCE, ..self.guest.stamp });
        let mut mutations = requests::mutations(site, second);
        for mutation in requests::loggable_mutations(site, second) {
            // An operation that claims to create an inode gains no right to it.
            mutations.push(batch(vec![(rng.random::<bool>().then_some(site.file), mutation)]));
        }
        let mutate = |mutation| MetadataRequest::Mutate {
            user: None,
            stamp,
            mutation,
            covered: Vec::new(),
            taken_for: Vec::new(),
        };
        let queries = other.iter().chain([&stamp]).flat_map(|named| requests::queries(site, named.session));
        let mut all: Vec<_> = mutations.into_iter().map(mutate).collect();
        all.extend(queries.map(|query| MetadataRequest::Query { session, query, lease: false }));
        all.extend(other.into_iter().flat_map(|other| requests::requests(site, other)));
        all.extend(requests::requests(site, stamp));
        all
    }

    async fn check_harmless(&self, request: &MetadataRequest) {
        let (expected, reply) = (self.model.request(request), self.guest.ask(request).await);
        let is_right = match &reply {
            Err(ServiceError::Forbidden { .. }) => expected == Verdict::Forbidden,
            _ if expected == Verdict::Forbidden => false,
            Ok(MetadataReply::Answered { answer, .. }) if expected == Verdict::Gone => {
                matches!(answer, Err(FsError::Stale | FsError::NotFound) | Ok(QueryResult::Lock(None)))
            }
            Ok(MetadataReply::Answered { answer, .. }) => *answer != Err(FsError::Stale),
            Ok(MetadataReply::Reclaimed { held, .. }) => {
                held.iter().all(|leased| self.model.stat(leased.inode) == Verdict::Allowed)
            }
            Ok(_) | Err(ServiceError::BadSequence) => true,
            Err(_) => false,
        };
        assert!(is_right, "{request:?}\nexpected {expected:?}, got {reply:?}\n{:#?}", self.model);
        if let Ok(MetadataReply::Session { session, epoch, .. }) = reply {
            self.guest.ask(&MetadataRequest::CloseSession { session, epoch }).await.expect("the session ends");
        }
    }

    /// Carries out a mutation, and checks that it changes no inode that the model protects.
    async fn check_change(&mut self, cluster: &MemoryCluster, mutation: Mutation) {
        let before: Vec<_> = self.model.nodes.keys().map(|inode| cluster.attributes(*inode)).collect();
        let (expected, result) = (self.model.mutation(&mutation), self.guest.mutate(mutation.clone()).await);
        let is_right = match (expected, &result) {
            (Verdict::Forbidden, result) => *result == Err(Failure::Forbidden),
            (Verdict::Gone, result) => matches!(result, Err(Failure::Fs(_))),
            (Verdict::Allowed, Ok(MutationResult::Leased { inodes })) => {
                inodes.iter().all(|inode| self.model.write(*inode) == Verdict::Allowed)
            }
            (Verdict::Allowed, result) => *result != Err(Failure::Forbidden),
        };
        assert!(is_right, "{mutation:?}\nexpected {expected:?}, got {result:?}\n{:#?}", self.model);
        for inode in before {
            let is_unread = matches!(mutation, Mutation::Accessed { .. } | Mutation::AccessedStrictly { .. })
                && self.model.read(inode.inode) != Verdict::Allowed;
            if expected != Verdict::Allowed || is_unread || self.model.stat(inode.inode) != Verdict::Allowed {
                assert_eq!(cluster.find(inode.inode), Some(inode), "{mutation:?} changed it\n{:#?}", self.model);
            }
        }
    }
}

/// Every fate with every way to have the file open. The second site is random, and mostly usable.
fn plans(rng: &mut StdRng) -> Vec<[Plan; 2]> {
    let mut plans = Vec::new();
    for _ in 0..size(1, 4, 40) {
        for (fate, open) in FATES.into_iter().chain([Fate::Stays]).flat_map(|fate| OPENS.map(|open| (fate, open))) {
            let other_fate = if rng.random() { Fate::Stays } else { *FATES.choose(rng).expect("fates") };
            let other_open = *OPENS.choose(rng).expect("modes");
            plans.push([Plan::new(rng, fate, open), Plan::new(rng, other_fate, other_open)]);
        }
    }
    plans
}

#[tokio::test(start_paused = true)]
async fn every_request_is_decided_as_the_model_says() {
    let mut rng = Seed::new("grants").rng(0);
    let mut sent: [BTreeSet<String>; 3] = Default::default();
    for terms in GRANTS {
        let mut world = World::new(terms).await;
        let mut other = Some(world.owner.stamp);
        for plans in plans(&mut rng) {
            let trial = world.trial(terms, plans).await;
            for request in trial.harmless_requests(other.take(), &mut rng) {
                trial.check_harmless(&request).await;
                sent[0].insert(kind_of(&request));
                match &request {
                    MetadataRequest::Query { query, .. } => sent[1].insert(kind_of(query)),
                    MetadataRequest::Mutate { mutation, .. } => sent[2].insert(kind_of(mutation)),
                    _ => false,
                };
            }
            // What is not allowed leaves the model true, so all of that is tried before one random change.
            let mut trial = world.trial(terms, plans).await;
            let all = requests::mutations(trial.sites[0], trial.sites[1]).into_iter();
            let (allowed, failing): (Vec<_>, Vec<_>) =
                all.partition(|one| trial.model.mutation(one) == Verdict::Allowed);
            let lists = allowed.iter().filter(|one| {
                matches!(
                    one,
                    Mutation::Accessed { .. } | Mutation::AccessedStrictly { .. } | Mutation::LeaseInAdvance { .. }
                )
            });
            for mutation in failing.iter().chain(lists).chain(allowed.choose(&mut rng)) {
                trial.check_change(&world.cluster, mutation.clone()).await;
            }
            trial.guest.close().await;
        }
    }
    // Only old Raft logs contain this mutation, and the leader refuses it whatever the grant is.
    sent[2].insert("Commit".to_owned());
    let all = [kinds::<MetadataRequest>(), kinds::<Query>(), kinds::<Mutation>()];
    assert_eq!(sent, all, "each kind needs a rule in model.rs and an example in requests.rs");
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_decided_as_its_operations_one_by_one() {
    let mut rng = Seed::new("grants in batches").rng(0);
    let mut mixed = 0;
    for terms in GRANTS {
        let mut world = World::new(terms).await;
        for plans in plans(&mut rng) {
            let choices: Vec<(bool, u32)> = (0..12).map(|_| (rng.random_bool(0.25), rng.random())).collect();
            let operations = |[first, second]: [Site; 2]| {
                let choose = |&(is_swapped, number): &(bool, u32)| {
                    let (site, other) = if is_swapped { (second, first) } else { (first, second) };
                    let mut all = requests::loggable_mutations(site, other);
                    all.swap_remove(number as usize % all.len())
                };
                choices.iter().map(choose).collect::<Vec<_>>()
            };
            let mut single = world.trial(terms, plans).await;
            let mut expected = Vec::new();
            for mutation in operations(single.sites) {
                expected.push(single.guest.mutate(mutation).await.err());
            }
            let mut batched = world.trial(terms, plans).await;
            let sent = operations(batched.sites);
            let failures = batched.guest.batch(sent.iter().map(|mutation| (None, mutation.clone())).collect()).await;
            assert_eq!(failures, expected, "{sent:#?}\n{:#?}", batched.model);
            assert_eq!(world.summary(batched.sites), world.summary(single.sites), "{sent:#?}\n{:#?}", batched.model);
            mixed += usize::from(failures.contains(&None) && failures.contains(&Some(Failure::Forbidden)));
            single.guest.close().await;
            batched.guest.close().await;
        }
    }
    assert!(mixed > 20, "only {mixed} batches had both allowed and forbidden operations");
}
