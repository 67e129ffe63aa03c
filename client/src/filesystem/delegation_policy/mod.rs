//! Decides when the client acquires and releases delegations. The client gets a delegation for each directory that it
//! creates. It requests a delegation for an existing directory after creating several entries there, provided that no
//! other client is using the directory.

pub(super) mod background;
mod existing_names;

use std::sync::Arc;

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
        let is_wanted = self.shared.settings.delays_names
            && self.delegations.may_request(directory)
            && self.creates.lock().record(directory).is_some_and(|burst| burst.is_attempt_due())
            && !self.cache.recent_recalls().contains(directory, self.shared.leases.time().now);
        if is_wanted && self.cache.try_attributes(directory).is_some() {
            self.acquire_directory(request, directory).await;
        }
        self.router.fetch_neighbors(request, directory, name).await;
        self.router.fetch_default_acl(request, directory).await;
    }

    async fn acquire_directory(&self, request: RequestId, directory: InodeId) {
        let in_flight = self.shared.leases.lock().begin_exclusive_request();
        let answer = self.router.apply(request, typed!(Mutation::AcquireExclusive { inode: directory })).await;
        let is_given = matches!(answer, Ok((_, true, _)));
        // A small directory is read completely, so that the client can also list it from memory.
        let is_small = matches!(answer, Ok((attributes, ..)) if attributes.size <= tunables().held_directory_entries);
        let mut after = is_small.then_some(0);
        while let Some(position) = after.filter(|_| is_given) {
            let page = self
                .directories
                .fetch_page(request, directory, position, u64::MAX, tunables().page_entries, false)
                .await;
            after = page.ok().and_then(|page| page.next);
        }
        self.directory_answered(in_flight, is_given.then_some(directory)).await;
    }

    /// Applies the response to a request for a delegation. If the request was granted, `held` names the delegated
    /// directory.
    pub(super) async fn directory_answered(&self, in_flight: InFlightRequest, held: Option<InodeId>) {
        if let Some(recalled) = self.delegations.record_directory(in_flight, held) {
            self.router.release_exclusive(RequestId::random(), recalled).await;
        }
    }
}
