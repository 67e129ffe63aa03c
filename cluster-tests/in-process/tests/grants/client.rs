//! A client that sends any request, as the holder of a key could. It keeps no leases, so nobody waits for it.

use std::sync::Arc;

use crate::memory_cluster::{MemoryCluster, name};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SessionEpoch, SessionId, SlotId};
use cairn_proto::protocol::metadata::{
    AttributeChanges, Covered, LoggedOperation, MetadataReply, MetadataRequest, Mutation, MutationResult, NewNode,
    OpenMode, Query, QueryResult, RenameMode, Stamp,
};
use cairn_proto::protocol::{FsError, ServiceError};

pub(super) const ALL_USERS: (u32, u32) = (0, u32::MAX);
/// The users of `--squash-root`.
pub(super) const NOT_ROOT: (u32, u32) = (1, u32::MAX);

/// Why a request was not carried out.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Failure {
    Forbidden,
    Fs(FsError),
}

pub(super) struct Client {
    cluster: Arc<MemoryCluster>,
    certificate: String,
    /// The stamp of the next change.
    pub(super) stamp: Stamp,
}

impl Client {
    pub(super) async fn open(cluster: &Arc<MemoryCluster>, certificate: &str) -> Self {
        Self::open_as(cluster, certificate, &format!("client {:x}", rand::random::<u64>())).await
    }

    /// `text` is the host and mount point that the client claims.
    pub(super) async fn open_as(cluster: &Arc<MemoryCluster>, certificate: &str, text: &str) -> Self {
        let reply = cluster.ask(certificate, &MetadataRequest::OpenSession { client: text.to_owned() }).await;
        let Ok(MetadataReply::Session { session, epoch, .. }) = reply else { panic!("{reply:?}") };
        let stamp = Stamp { session, epoch, slot: SlotId(0), sequence: 1 };
        Self { cluster: cluster.clone(), certificate: certificate.to_owned(), stamp }
    }

    pub(super) fn session(&self) -> SessionId {
        self.stamp.session
    }

    pub(super) async fn ask(&self, message: &MetadataRequest) -> Result<MetadataReply, ServiceError> {
        self.cluster.ask(&self.certificate, message).await
    }

    pub(super) async fn close(self) {
        let close = MetadataRequest::CloseSession { session: self.session(), epoch: SessionEpoch(1) };
        self.ask(&close).await.expect("the session ends");
    }

    pub(super) async fn query(&self, query: Query) -> Result<QueryResult, Failure> {
        match self.ask(&MetadataRequest::Query { session: self.session(), query, lease: false }).await {
            Ok(MetadataReply::Answered { answer, .. }) => answer.map_err(Failure::Fs),
            Err(ServiceError::Forbidden { .. }) => Err(Failure::Forbidden),
            other => panic!("{other:?}"),
        }
    }

    pub(super) async fn mutate(&mut self, mutation: Mutation) -> Result<MutationResult, Failure> {
        self.mutate_covering(mutation, Vec::new()).await
    }

    pub(super) async fn mutate_covering(
        &mut self,
        mutation: Mutation,
        mut covered: Vec<Covered>,
    ) -> Result<MutationResult, Failure> {
        loop {
            let (stamp, mutation, taken_for) = (self.stamp, mutation.clone(), Vec::new());
            match self
                .ask(&MetadataRequest::Mutate { user: None, stamp, mutation, covered: covered.clone(), taken_for })
                .await
            {
                Ok(MetadataReply::Mutated { result, effects }) => {
                    self.stamp.sequence += 1;
                    self.return_leases(effects.generation, effects.changed).await;
                    return result.map_err(Failure::Fs);
                }
                Ok(MetadataReply::NotCovered { inodes }) => {
                    covered.extend(inodes.into_iter().map(|inode| Covered { inode, open: false }));
                }
                Err(ServiceError::Forbidden { .. }) => return Err(Failure::Forbidden),
                other => panic!("{other:?}"),
            }
        }
    }

    async fn return_leases(&self, generation: cairn_proto::ids::LeaseGeneration, inodes: Vec<InodeId>) {
        let (session, number) = (self.session(), self.stamp.sequence);
        self.ask(&MetadataRequest::ReturnLeases { session, generation, number, inodes }).await.expect("they return");
    }

    /// Sends a batch, and returns why each of its operations failed.
    pub(super) async fn batch(&mut self, operations: Vec<(Option<InodeId>, Mutation)>) -> Vec<Option<Failure>> {
        let mut failures = vec![None; operations.len()];
        match self.mutate(batch(operations)).await {
            Ok(MutationResult::Batch { refused, .. }) => {
                for (number, error) in refused {
                    let failure = if error == FsError::AccessDenied { Failure::Forbidden } else { Failure::Fs(error) };
                    failures[number as usize] = Some(failure);
                }
            }
            Err(Failure::Forbidden) => failures.fill(Some(Failure::Forbidden)),
            other => panic!("{other:?}"),
        }
        failures
    }

    /// Creates an inode whose owner and group are `owner`.
    pub(super) async fn make(&mut self, parent: InodeId, text: &str, node: NewNode, owner: u32, mode: u32) -> InodeId {
        match self.mutate(create(parent, text, node, owner, mode)).await {
            Ok(MutationResult::Node { attributes, .. }) => attributes.inode,
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn create(parent: InodeId, text: &str, node: NewNode, owner: u32, mode: u32) -> Mutation {
    let (name, uid, gid) = (name(text), owner, owner);
    Mutation::Create {
        parent,
        name,
        node,
        mode,
        umask: 0,
        uid,
        gid,
        exclusive: true,
        open: None,
        exclusive_lease: false,
    }
}

pub(super) fn open(inode: InodeId, mode: OpenMode) -> Mutation {
    Mutation::Open { inode, mode, exclusive_lease: false }
}

pub(super) fn chmod(inode: InodeId, mode: u32) -> Mutation {
    Mutation::SetAttributes { inode, changes: AttributeChanges { mode: Some(mode), ..AttributeChanges::default() } }
}

pub(super) fn rename(parent: InodeId, old: &str, new_parent: InodeId, new: &str) -> Mutation {
    Mutation::Rename { parent, name: name(old), new_parent, new_name: name(new), mode: RenameMode::Replace }
}

/// Each operation comes with the number of the inode that it claims to create.
pub(super) fn batch(operations: Vec<(Option<InodeId>, Mutation)>) -> Mutation {
    let logged = |(inode, mutation)| LoggedOperation { time: Timestamp::default(), inode, user: None, mutation };
    Mutation::Batch { operations: operations.into_iter().map(logged).collect() }
}
