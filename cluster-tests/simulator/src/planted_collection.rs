//! Planted bugs of garbage collection. A decorator around a chunk server's service alters requests from the leader and
//! the clients, and the responses to them.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_chunk::collector::Generations;
use cairn_meta::namespace::command::{Action, Command};
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::codec;
use cairn_proto::ids::Generation;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest};
use cairn_proto::protocol::metadata::Mutation;

use crate::planted::Planted;

/// A service with a bug.
pub(crate) struct PlantedCollection {
    pub(crate) service: Arc<dyn RequestHandler>,
    pub(crate) planted: Planted,
}

impl PlantedCollection {
    /// Returns the altered request, and the generations that the response will falsely report.
    fn change(&self, request: ChunkRequest) -> (ChunkRequest, Vec<Generation>) {
        match (self.planted, request) {
            (Planted::DeleteWithoutGeneration, ChunkRequest::Collect { run, newest, floor, mut deletes }) => {
                deletes.iter_mut().for_each(|delete| delete.condemned = Generation(u64::MAX));
                (ChunkRequest::Collect { run, newest, floor, deletes }, Vec::new())
            }
            (Planted::CondemnedIsHeld, ChunkRequest::Held { table, disk, mut blocks }) => {
                let pretended = blocks.iter().map(|(_, at_least)| *at_least).collect();
                blocks.iter_mut().for_each(|(_, at_least)| *at_least = Generation(0));
                (ChunkRequest::Held { table, disk, blocks }, pretended)
            }
            (Planted::CondemnedIsHeld, ChunkRequest::Put { table, blocks, at_least }) => {
                let none = vec![Generation(0); at_least.len()];
                (ChunkRequest::Put { table, blocks, at_least: none }, at_least)
            }
            (_, request) => (request, Vec::new()),
        }
    }
}

/// Returns a copy of the command whose commits claim the highest possible generation for their replicas.
pub(crate) fn newest(command: &Command) -> Command {
    let mut command = command.clone();
    let forge = |mutation: &mut Mutation| {
        if let Mutation::CommitStored { generations, .. } | Mutation::Flush { generations, .. } = mutation {
            generations.fill(Generation(u64::MAX));
        }
    };
    match &mut command.action {
        Action::Mutate { mutation: Mutation::Batch { operations }, .. } => {
            operations.iter_mut().for_each(|operation| forge(&mut operation.mutation));
        }
        Action::Mutate { mutation, .. } => forge(mutation),
        _ => {}
    }
    command
}

/// Returns generations whose floor follows the newest generation, so that repair stamps its replicas as new.
pub(crate) fn newest_as_floor(real: Arc<Generations>) -> Arc<Generations> {
    let forged = Arc::new(Generations::default());
    let following = forged.clone();
    cairn_runtime::task::spawn(async move {
        loop {
            following.learn(real.newest(), real.newest());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    forged
}

#[async_trait]
impl RequestHandler for PlantedCollection {
    async fn handle(&self, peer: Arc<PeerIdentity>, mut incoming: Incoming) -> Result<Answer, ServiceError> {
        let Ok(request) = codec::decode::<ChunkRequest>(&incoming.header) else {
            return self.service.handle(peer, incoming).await;
        };
        let (request, pretended) = self.change(request);
        incoming.header = codec::encode(&request).unwrap_or_default().into();
        let answer = self.service.handle(peer, incoming).await?;
        let pretend = |(generation, at_least): (&mut Generation, &Generation)| {
            if generation.0 > 0 {
                *generation = (*generation).max(*at_least);
            }
        };
        let reply = match codec::decode(&answer.header) {
            Ok(ChunkReply::Held(mut held)) => {
                let told = held.iter_mut().zip(&pretended);
                told.filter_map(|(held, at_least)| Some((held.as_mut()?, at_least))).for_each(pretend);
                ChunkReply::Held(held)
            }
            Ok(ChunkReply::Put(mut put)) => {
                put.iter_mut().map(|(_, generation)| generation).zip(&pretended).for_each(pretend);
                ChunkReply::Put(put)
            }
            _ => return Ok(answer),
        };
        Ok(Answer { header: codec::encode(&reply).unwrap_or_default().into(), payload: answer.payload })
    }
}
