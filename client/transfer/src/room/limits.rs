//! Reads the quotas that an operation affects, and compares them with the totals in a ledger.

use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Query;
use cairn_proto::protocol::quotas::{Limit, Quota, TightestLimits, Usage};
use cairn_proto::typed;

use super::ledger::{Charge, Ledger, TOP};
use super::shortage::Shortage;
use crate::directory::Directory;
use crate::error::Result;
use crate::window::for_all;

/// One limit of a quota. `unit` is a position in a [`Charge`].
#[derive(Clone, Copy)]
struct Bound {
    /// The directory, if it is known. It is not for a quota above the client's root.
    directory: Option<InodeId>,
    unit: usize,
    limit: u64,
    used: i128,
}

/// The limits on and above the destination, nearest first.
pub(super) struct Limits(Vec<Bound>);

impl Limits {
    /// Needs one request if there are no limits.
    pub(super) async fn above(destination: &Directory) -> Result<Self> {
        let (client, mut at, mut bounds) = (&destination.client, destination.inode, Vec::new());
        let mut usage = client.usage(at).await?;
        let TightestLimits { bytes, inodes } = usage.tightest;
        while usage.tightest != TightestLimits::default() {
            bounds.extend(bounds_of(at, Charge::of(usage.used.unwrap_or_default()), usage.quota));
            if at == InodeId::ROOT {
                break;
            }
            at = client.query(None, typed!(Query::Parent { inode: at })).await?.inode;
            usage = client.usage(at).await?;
        }
        for (unit, tightest) in [bytes, inodes].into_iter().enumerate() {
            let Some(Limit { limit, used }) = tightest else { continue };
            let used = i128::from(used);
            if !bounds.iter().any(|bound: &Bound| (bound.unit, bound.limit) == (unit, limit) && bound.used >= used) {
                bounds.push(Bound { directory: None, unit, limit, used });
            }
        }
        Ok(Self(bounds))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the limits that an addition to the destination would exceed.
    pub(super) fn exceeded_by(&self, addition: Usage) -> Vec<Shortage> {
        Vec::from_iter(self.0.iter().filter_map(|bound| bound.shortage(Charge::of(addition))))
    }

    /// Returns the limits that are too low for the result.
    pub(super) fn shortages(&self, ledger: &Ledger) -> Vec<Shortage> {
        let outer = self.0.iter().map(|bound| (*bound, &ledger.accounts[TOP]));
        let nested = ledger.accounts[1..].iter().filter(|account| !account.is_removed).flat_map(|account| {
            let bounds = account.live.zip(account.before).map(|((at, _), (used, quota))| bounds_of(at, used, quota));
            bounds.into_iter().flatten().map(move |bound| (bound, account))
        });
        let all = nested.chain(outer);
        Vec::from_iter(all.filter_map(|(bound, account)| bound.shortage(account.total - account.used())))
    }
}

impl Bound {
    /// A usage that is above the limit already may stay there, but must not rise.
    fn shortage(self, change: Charge) -> Option<Shortage> {
        let Self { directory, unit, limit, used } = self;
        let needed = used + change.0[unit];
        (needed > used.max(limit.into())).then_some(Shortage { directory, is_of_inodes: unit == 1, limit, needed })
    }
}

fn bounds_of(directory: InodeId, used: Charge, quota: Quota) -> impl Iterator<Item = Bound> {
    let bound = move |(unit, limit): (usize, Option<u64>)| {
        Some(Bound { directory: Some(directory), unit, limit: limit?, used: used.0[unit] })
    };
    [quota.bytes, quota.inodes].into_iter().enumerate().filter_map(bound)
}

/// Reads the usage and the quota of each existing directory that is new in the ledger.
pub(super) async fn read_usage(client: &Client, ledger: &mut Ledger) -> Result<()> {
    let unread = ledger.accounts.iter().enumerate().filter(|(_, account)| account.before.is_none());
    let unread = Vec::from_iter(unread.filter_map(|(index, account)| Some((index, account.live?.0))));
    let read = for_all(unread, |(index, directory)| {
        let usage = client.usage(directory);
        async move {
            match usage.await {
                Ok(usage) => Ok((index, Charge::of(usage.used.unwrap_or_default()), usage.quota)),
                // The directory has been removed since the snapshot, which the operation itself will report.
                Err(ClientError::Fs(FsError::Stale)) => Ok((index, Charge::default(), Quota::default())),
                Err(error) => Err(error.into()),
            }
        }
    });
    for (index, used, quota) in read.await? {
        let account = &mut ledger.accounts[index];
        (account.before, account.total) = (Some((used, quota)), used);
    }
    Ok(())
}
