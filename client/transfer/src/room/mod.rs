//! Refuses a clone, a rollback or a transfer before its first change if a quota or the disks have too little room, and
//! exempts the steps of an accepted one from quotas (`docs/design/restores.md`).

mod disks;
mod forecast;
mod incoming;
mod ledger;
mod limits;
mod shortage;

use std::time::Duration;

use cairn_client::api::Client;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::quotas::Usage;
use cairn_proto::protocol::restores::RestoreRequest;
use cairn_proto::typed;
use cairn_runtime::boxed;

use self::forecast::Forecast;
pub(crate) use self::incoming::{Incoming, Listing};
use self::ledger::Ledger;
use self::limits::Limits;
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::producer::Data;
use crate::tree::Tree;

/// The part of the allowance that covers the ACLs which new inodes inherit until they are finished.
const INHERITED_BYTES: u64 = 1 << 20;
/// A file that has just been closed and removed counts until its client has reported the close, which takes less than
/// this.
const CLOSE_DELAY: Duration = Duration::from_secs(3);

/// Checks that a copy of a tree fits into an empty directory. A clone only adds, so it needs no exemption.
#[boxed]
pub(crate) async fn check_clone(source: &Tree, destination: &Directory) -> Result<()> {
    if Limits::above(destination).await?.is_empty() {
        return Ok(());
    }
    check_quotas(destination, None, source, None).await.map(drop)
}

/// Checks that the quotas on and above a directory have room for an addition.
pub(crate) async fn check_addition(directory: Directory, addition: Usage) -> Result<()> {
    if Limits::above(&directory).await?.exceeded_by(addition).is_empty() {
        return Ok(());
    }
    tokio::time::sleep(CLOSE_DELAY).await;
    let shortages = Limits::above(&directory).await?.exceeded_by(addition);
    let Some(first) = shortages.first() else { return Ok(()) };
    Err(first.explain(&directory.client, shortages.len() - 1).await)
}

/// The permission to change a directory. It includes an exemption from quotas, unless none is needed.
#[derive(Default)]
pub(crate) struct Room(Option<Client>);

impl Room {
    /// Checks a rollback. `present` is a fresh snapshot of the directory.
    #[boxed]
    pub(crate) async fn for_rollback(directory: &Directory, present: &Tree, wanted: &Tree) -> Result<Self> {
        Self::take(directory, check_quotas(directory, Some(present), wanted, None).await?).await
    }

    /// Checks both stages of a transfer: the return from `present` to `base`, which are snapshots of the directory, and
    /// the incoming changes. `bytes` is an upper bound on the data that has to be written.
    pub(crate) async fn for_receive(
        directory: &Directory,
        present: &Tree,
        base: &Tree,
        mut incoming: Incoming<'_>,
        bytes: u64,
    ) -> Result<Self> {
        let growth = check_quotas(directory, Some(present), base, Some(&mut incoming)).await?;
        disks::check(directory, &mut incoming, bytes).await?;
        Self::take(directory, growth).await
    }

    /// Exempts the staging directory of a restore from the trash, whose own inode is no part of the checked result.
    #[boxed]
    pub(crate) async fn for_staging(parent: &Directory, staging: InodeId, growth: Usage) -> Result<Self> {
        if Limits::above(parent).await?.is_empty() {
            return Ok(Self(None));
        }
        // The cluster must know the new directory.
        parent.client.sync().await?;
        Self::take(&Directory::of(&parent.client, staging), growth).await
    }

    /// Asks for the exemption even if no quota is involved yet, because a directory can return with one.
    async fn take(directory: &Directory, growth: Usage) -> Result<Self> {
        let growth = Usage { bytes: growth.bytes.saturating_add(INHERITED_BYTES), ..growth };
        let begin = typed!(RestoreRequest::Begin { directory: directory.inode, growth });
        directory.client.restore("ask for an exemption from quotas", begin).await?;
        Ok(Self(Some(directory.client.clone())))
    }

    /// Ends the exemption. Otherwise it ends with the session.
    pub(crate) async fn release(self) -> Result<()> {
        let Some(client) = self.0 else { return Ok(()) };
        Ok(client.restore("end the exemption from quotas", typed!(RestoreRequest::End)).await?)
    }
}

/// Checks the change from `present`, or from an empty directory, to `wanted`, and then the incoming changes.
/// Returns how far the usage of the directory rises at most, or zero if no quota is involved.
async fn check_quotas(
    directory: &Directory,
    present: Option<&Tree>,
    wanted: &Tree,
    mut incoming: Option<&mut Incoming<'_>>,
) -> Result<Usage> {
    let before = directory.client.usage(directory.inode).await?;
    let outcome = check_once(directory, present, wanted, incoming.as_deref_mut()).await;
    if !matches!(outcome, Err(Error::NoRoom { .. })) {
        return outcome;
    }
    tokio::time::sleep(CLOSE_DELAY).await;
    if directory.client.usage(directory.inode).await? == before {
        return outcome;
    }
    check_once(directory, present, wanted, incoming).await
}

async fn check_once(
    directory: &Directory,
    present: Option<&Tree>,
    wanted: &Tree,
    incoming: Option<&mut Incoming<'_>>,
) -> Result<Usage> {
    let (limits, survey) = (Limits::above(directory).await?, typed!(RestoreRequest::Survey(directory.inode)));
    if limits.is_empty() && !directory.client.restore("look for quotas", survey).await?.has_nested_quotas {
        return Ok(Usage::default());
    }
    let mut ledger = Ledger::new(directory.inode);
    book_stage(&mut ledger, directory, present, &mut Incoming::Trees { old: present, new: wanted }).await?;
    if let Some(incoming) = incoming {
        book_stage(&mut ledger, directory, Some(wanted), incoming).await?;
    }
    let shortages = limits.shortages(&ledger);
    let Some(first) = shortages.first() else { return Ok(ledger.growth()) };
    Err(first.explain(&directory.client, shortages.len() - 1).await)
}

/// Adds a stage of an operation. `start` is the snapshot of the destination to which its changes apply.
#[boxed]
async fn book_stage(
    ledger: &mut Ledger,
    directory: &Directory,
    start: Option<&Tree>,
    changes: &mut Incoming<'_>,
) -> Result<()> {
    let mut forecast = Forecast::new(ledger, start, changes);
    changes.push_to(Data::Measured, &mut forecast).await?;
    forecast.finish().await?;
    limits::read_usage(&directory.client, ledger).await?;
    ledger.close_stage()
}
