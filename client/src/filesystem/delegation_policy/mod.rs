//! Decides when the client acquires and releases delegations. The client gets a delegation for each directory that it
//! creates. It requests a delegation for an existing directory after creating several entries there, unless it
//! is holding off because an earlier delegation has not paid for its recall.

pub(super) mod background;
mod existing_names;

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::Mutation;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;
use parking_lot::Mutex;

use self::existing_names::ChangedNames;
use super::access_pattern::AccessPattern;
use super::cache::MetadataCache;
use super::delegations::Delegations;
use super::directories::Directories;
use super::router::Router;
use super::shared::Shared;
use crate::lease::InFlightRequest;

component! {
    /// Observes the applications' namespace operations, and requests the delegations that are likely to be useful.
    pub(crate) struct DelegationPolicy {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        directories: Arc<Directories>,
    } with {
        /// The entries that this client has recently created in directories that are not delegated.
        creates: Mutex<AccessPattern> = Mutex::default(),
        changed_names: ChangedNames = ChangedNames::default(),
    }
}

impl DelegationPolicy {
    /// Records that an application has created an entry, and requests a delegation of the directory if that is
    /// worthwhile. If the directory is delegated, also fetches the neighboring names and the default ACL, which the
    /// client needs to create the next entries locally.
    #[boxed]
    pub(super) async fn record_create(&self, request: RequestId, directory: InodeId, name: &Name) {
        if self.shared.settings.delays_names && self.delegations.may_request(directory) {
            let is_sustained = self.creates.lock().record(directory).is_some_and(|burst| burst.is_sustained());
            if let Some(rest_of_look) = self.delegations.record_unleased_change(directory).filter(|_| is_sustained)
                // Local changes also need the shared lease.
                && self.cache.try_attributes(directory).is_some()
            {
                self.acquire_directory(request, directory, rest_of_look).await;
            }
        }
        self.router.fetch_neighbors(request, directory, name).await;
        self.router.fetch_default_acl(request, directory).await;
    }

    async fn acquire_directory(&self, request: RequestId, directory: InodeId, rest_of_look: Duration) {
        if let Some(burst) = self.creates.lock().get(directory) {
            burst.restart();
        }
        if !rest_of_look.is_zero() {
            tokio::time::sleep(rest_of_look).await;
        }
        let in_flight = self.shared.leases.lock().begin_exclusive_request();
        let answer = self.router.apply(request, typed!(Mutation::AcquireExclusive { inode: directory })).await;
        let is_given = matches!(answer, Ok((_, true, _)));
        if !is_given {
            self.delegations.record_refusal(directory);
        }
        // A small directory is read completely, so that the client can also list it from memory. If the next look may
        // come soon, the client reads no more than the neighbors of one name.
        let mut most = tunables().held_directory_entries;
        if self.delegations.has_recent_conflict(directory) {
            most = most.min(tunables().neighbor_names.into());
        }
        let is_small = matches!(answer, Ok((attributes, ..)) if attributes.size <= most);
        let mut after = is_small.then_some(0);
        while let Some(position) = after.filter(|_| is_given) {
            let page = self
                .directories
                .fetch_page(request, directory, position, u64::MAX, tunables().page_entries, false)
                .await;
            after = page.ok().and_then(|page| page.next);
        }
        self.directory_answered(in_flight, is_given.then_some(directory), None).await;
    }

    /// Applies the response to a request for a delegation. If the request was granted, `held` names the delegated
    /// directory. `created_in` is the parent of a new directory.
    pub(super) async fn directory_answered(
        &self,
        in_flight: InFlightRequest,
        held: Option<InodeId>,
        created_in: Option<InodeId>,
    ) {
        if let Some(recalled) = self.delegations.record_directory(in_flight, held, created_in) {
            self.router.release_exclusive(RequestId::random(), recalled).await;
        }
    }
}
