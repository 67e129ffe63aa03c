//! Implements writes and appends. The client buffers a write until the next flush if it holds the exclusive lease and
//! the write fits into the space reservation. The reservation guarantees disk space for the data. Otherwise the write
//! is uploaded and committed before it returns. It then fails with ENOSPC if there is no free space, and with EDQUOT if
//! it exceeds a quota.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::extent::{Extent, NewExtent, Replaced};
use cairn_proto::ids::{DataVersion, Generation, RequestId};
use cairn_proto::limits::FILE_MAX_BYTES;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, OpenMode};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;
use futures::future::try_join_all;

use super::Caller;
use super::delegations::Delegations;
use super::lookups::Lookups;
use super::reads::Basis;
use super::registrations::Registrations;
use super::router::Router;
use super::shared::Shared;
use super::space_wait;
use super::turns::begin_call;
use super::updates::Updates;
use super::writeback::Writeback;
use super::writeback::background_flush::Scope;
use crate::blocks::upload::{Refusal, Upload};
use crate::calls::context::{Context, check_deadline};
use crate::cluster::{Charge, ClientError, SpaceReservation};
use crate::handover::WatchedWrite;
use crate::lease::{FileLease, UnbufferedWrite};
use crate::open_files::dirty_map::DirtyMap;
use crate::open_files::{FileHandle, FileState, Ordered};

/// The position of a write.
#[derive(Clone, Copy, Debug)]
pub(super) enum Place {
    /// The write starts at this offset.
    At(u64),
    /// The write appends to the file. The client knows where the file ends only under the exclusive lease.
    End,
}

impl Place {
    pub(super) fn new(offset: u64, appends: bool) -> Self {
        if appends { Self::End } else { Self::At(offset) }
    }
}

/// What must be true of the range of a write at the moment when the write is buffered.
#[derive(Clone, Copy, Debug)]
pub(super) enum Requires {
    Nothing,
    /// The write bypasses the pages, and nothing drops them afterwards.
    NoPages,
    /// The data are whole pages of a mapping.
    CurrentPages,
    /// The file has this data version.
    Version(DataVersion),
    /// The file has this data version, and no buffered write in the range.
    CleanVersion(DataVersion),
}

/// A write that has been admitted, without its data.
#[derive(Clone, Copy)]
pub(super) struct Write<'w> {
    pub(super) caller: Caller,
    pub(super) file: &'w Arc<FileState>,
    /// The request determines whether a write appends. The handle's flags are not reliable for this, because `fcntl` can
    /// change O_APPEND after the open, and the writeback of a memory mapping never appends.
    pub(super) place: Place,
    pub(super) requires: Requires,
    /// The journal's record of the outcome.
    pub(super) watched: Option<&'w WatchedWrite>,
}

impl<'w> Write<'w> {
    /// Prepares a write through a handle that no kernel uses.
    fn through(handle: &'w FileHandle, caller: Caller, offset: u64) -> Result<Self, ClientError> {
        handle.check_intact()?;
        let place = Place::new(offset, handle.opened_to_append());
        Ok(Self { caller, file: handle.file(), place, requires: Requires::Nothing, watched: None })
    }
}

/// The outcome of an attempt to buffer a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Buffering {
    /// All of the data is buffered.
    Done,
    /// Nothing has changed, and the write must take the way that can wait.
    MustWait,
}

/// Bytes that a comparison with the file has found in a page of a mapping.
pub(super) struct Part<'b> {
    pub(super) offset: u64,
    pub(super) data: Bytes,
    pub(super) basis: &'b Basis,
    /// Whether the data may repeat bytes of the file, and must therefore replace nothing but its basis.
    pub(super) fills_gaps: bool,
}

/// How an unbuffered write is committed.
#[derive(Clone, Copy)]
enum Commit {
    Plain,
    Append,
    /// As `Mutation::CommitMerged`, with this condition.
    Merged(Option<Replaced>),
}

/// The data of an unbuffered write.
struct Pieces {
    uploads: Vec<Arc<Upload>>,
    /// For each extent: its range, the index of its upload, and its offset there. For an append, the range counts from the
    /// start of the write. For any other write, it counts from the start of the file.
    extents: Vec<(Range<u64>, usize, u32)>,
}

/// Shows that a write has followed the late changes of its file, which had this number of failures before.
pub(super) struct Followed(u64);

type Result<T, E = ClientError> = std::result::Result<T, E>;

component! {
    /// Accepts the writes of applications.
    pub struct Writer {
        shared: Arc<Shared>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        lookups: Arc<Lookups>,
        registrations: Arc<Registrations>,
        writeback: Arc<Writeback>,
        updates: Arc<Updates>,
    } with {
        reservation: Arc<SpaceReservation> = shared.backend.space_reservation(),
    }
}

impl Writer {
    /// Buffers a write if that needs no wait.
    pub fn try_write(&self, caller: Caller, handle: &FileHandle, offset: u64, data: &[u8]) -> Result<Buffering> {
        self.try_buffer(Write::through(handle, caller, offset)?, data)
    }

    pub(super) fn try_buffer(&self, write: Write, data: &[u8]) -> Result<Buffering> {
        // The writeback of a mapping waits only for other writebacks, because a recall may be waiting for it.
        let must_follow = self.shared.returned_pages.has_any(write.file.inode)
            || (!matches!(write.requires, Requires::CurrentPages)
                && !self.shared.sent.late([write.file.inode]).is_empty());
        if must_follow || self.shared.backend.has_session_ended() {
            return Ok(Buffering::MustWait);
        }
        let charge = self.reservation.try_charge(DirtyMap::cost(data.len()));
        charge.map_or(Ok(Buffering::MustWait), |charge| self.buffer(write, data, charge))
    }

    /// Buffers a write, waiting for buffer space if necessary, or commits it directly.
    ///
    /// # Errors
    /// After `NoSpace` or `QuotaExceeded`, nothing was changed. After `TimedOut`, the write may still be in flight and
    /// may be applied later, at most once.
    #[boxed]
    pub async fn write(&self, caller: Caller, handle: &FileHandle, offset: u64, data: Bytes) -> Result<u32> {
        let write = Write::through(handle, caller, offset)?;
        let failures = self.follow_late_changes(write.file).await?;
        self.perform(write, &data, failures).await.map(|()| data.len() as u32)
    }

    /// Works like [`Self::write`] for a write that [has followed](Self::follow_late_changes) the late changes.
    #[boxed]
    pub(super) async fn perform<'w>(&'w self, write: Write<'w>, data: &Bytes, failures: Followed) -> Result<()> {
        let (file, Followed(failures)) = (write.file, failures);
        let _call = begin_call(&self.shared, file);
        let is_lone = is_unregistered(file) && file.lock().history.allows(data.len());
        if !is_lone && self.buffer_under_lease(write, data, true).await? == Buffering::Done {
            return Ok(());
        }
        file.lock().history.wrote(data.len());
        let commit = if matches!(write.place, Place::End) { Commit::Append } else { Commit::Plain };
        let pieces = split(file, [(write.place, data.clone())])?;
        self.write_direct(write, (&pieces, commit), failures).await
    }

    /// Waits for changes that have timed out. They could still change the file's size, or undo a write.
    pub(super) async fn follow_late_changes(&self, file: &FileState) -> Result<Followed> {
        let failures = file.lock().failures.count();
        self.shared.wait_for_late_pages(file.inode).await?;
        self.shared.wait_for_late_changes(file.inode).await.map(|()| Followed(failures))
    }

    /// Buffers the modified pages of a mapping if they are current. That needs the exclusive lease, which is requested
    /// only if `may_ask` is set.
    pub(super) async fn buffer_pages(&self, write: Write<'_>, pages: &[u8], may_ask: bool) -> Result<Buffering> {
        self.buffer_under_lease(write, pages, may_ask).await
    }

    /// Writes parts in ascending order, without requesting the exclusive lease. Unbuffered parts share their commits.
    ///
    /// # Errors
    /// After `Exists`, the file has changed since it was read. Some parts may have been written.
    #[boxed]
    pub(super) async fn write_parts<'w>(&'w self, whole: Write<'w>, parts: &[Part<'w>]) -> Result<()> {
        let file = whole.file;
        let failures = file.lock().failures.count();
        let mut unbuffered = Vec::new();
        for part in parts {
            if self.try_buffer_part(whole, part)? == Buffering::MustWait {
                unbuffered.push(part);
            }
        }
        // A range that crosses the end of a block has two extents.
        for parts in unbuffered.chunks(tunables().extents_per_message / 2) {
            let fills_gaps = parts.iter().any(|part| part.fills_gaps);
            if fills_gaps && parts.iter().any(|part| part.basis.is_dirty) {
                // A condition can describe only stored contents.
                self.writeback.flush_file(whole.caller.request, file).await?;
                return Err(FsError::Exists.into());
            }
            let pieces = split(file, parts.iter().map(|part| (Place::At(part.offset), part.data.clone())))?;
            let commit = Commit::Merged(fills_gaps.then(|| replaced_by(parts, &pieces)));
            self.write_direct(whole, (&pieces, commit), failures).await?;
        }
        Ok(())
    }

    fn try_buffer_part(&self, whole: Write, part: &Part) -> Result<Buffering> {
        let (write, version) = (Write { place: Place::At(part.offset), ..whole }, part.basis.version);
        if !part.fills_gaps {
            return self.try_buffer(Write { requires: Requires::Version(version), ..write }, &part.data);
        }
        // A change of a range that is in flight has no data version yet.
        match whole.file.ordering().try_lock().filter(|_| !part.basis.is_dirty) {
            Some(_ordering) => {
                self.try_buffer(Write { requires: Requires::CleanVersion(version), ..write }, &part.data)
            }
            None => Ok(Buffering::MustWait),
        }
    }

    /// Buffers a write, waiting for the exclusive lease and for buffer space.
    #[boxed]
    async fn buffer_under_lease<'w>(&'w self, write: Write<'w>, data: &[u8], may_ask: bool) -> Result<Buffering> {
        let Write { caller, file, .. } = write;
        let (request, failures) = (caller.request, file.lock().failures.count());
        if self.shared.backend.has_session_ended() {
            // The session has ended, so buffered data could never be stored. The following lookup fails in an ended
            // session, so the write returns that error instead of buffering the data.
            self.lookups.attributes(request, file.inode).await?;
        }
        if file.lock().buffer.replaces() {
            file.wait_for_renewal(|| self.shared.leases.time()).await;
        }
        let wants_next_turn = || file.lock().exclusive_lease.turn().wants_next();
        // This client's turn with the lease may end while the write is waiting for buffer space. The write then makes a
        // second attempt.
        for _ in 0..2 {
            let has_waited = file.wait_while(FileLease::stops_writes).await;
            let may_ask = may_ask && (self.wait_for_look(file).await || !has_waited || wants_next_turn());
            let leased = file.lock().exclusive_lease.may_buffer(&self.shared.leases.time())
                || (may_ask
                    && !avoids_lease(write, data.len())
                    && self.registrations.acquire_exclusive(request, file).await?);
            if !leased {
                break;
            }
            self.updates.remove_capability(caller, file).await?;
            self.ensure_capacity(request, file, data.len()).await?;
            let Some(charge) = self.charge(write, data.len()).await? else { break };
            check_no_loss(file, failures)?;
            let outcome = self.buffer(write, data, charge)?;
            if outcome == Buffering::Done || !wants_next_turn() {
                return Ok(outcome);
            }
        }
        Ok(Buffering::MustWait)
    }

    /// Lets the reader that has just ended a useful lease finish its look, and returns whether there was one. A wait under
    /// a lock would only keep other clients from their locks.
    async fn wait_for_look(&self, file: &FileState) -> bool {
        let rest = file.lock().exclusive_lease.rest_of_look(self.shared.leases.time().now);
        let waits = !rest.is_zero() && !self.shared.locks.concerns(file.inode);
        if waits {
            tokio::time::sleep(rest).await;
        }
        waits
    }

    /// Prepares a file for buffering a write. Waits for the file's in-flight changes, and then flushes the file if
    /// necessary.
    async fn ensure_capacity(&self, request: RequestId, file: &Arc<FileState>, bytes: usize) -> Result<()> {
        if file.lock().buffer.has_room(bytes) {
            return Ok(());
        }
        let _ordering = self.delegations.hurry(file.ordering()).await;
        if file.lock().buffer.has_room(bytes) { Ok(()) } else { self.writeback.flush_for_other(request, file).await }
    }

    /// Charges a write of `bytes` bytes to the space reservation, and waits for reserved space if necessary. Returns
    /// `None` if there is not enough reserved space and waiting would not help.
    async fn charge(&self, write: Write<'_>, bytes: usize) -> Result<Option<Charge>> {
        let charging = async {
            match self.reservation.charge(DirtyMap::cost(bytes)).await {
                None => self.charge_rewrite(write, bytes).await,
                charged => charged,
            }
        };
        self.shared.bound().wait(charging).await.ok_or_else(|| ClientError::TimedOut {
            what: "write",
            waited: self.shared.settings.call_timeout,
            tried: format!("{} bytes are waiting to be committed", self.reservation.used()),
        })
    }

    /// Keeps the data of a rewrite with its truncation, which a direct write would store first. Inline data needs no
    /// space on the chunk servers. Other data waits for the reservation, unless the disks need the truncation's space.
    #[boxed]
    async fn charge_rewrite<'w>(&'w self, Write { file, place, .. }: Write<'w>, bytes: usize) -> Option<Charge> {
        let (cost, mut charge) = (DirtyMap::cost(bytes), None);
        file.wait_for_rewrite(|inner| {
            let offset = if let Place::At(offset) = place { offset } else { inner.size() };
            let is_inline =
                inner.fits_inline() && offset.saturating_add(bytes as u64) <= tunables().inline_bytes as u64;
            charge = match is_inline {
                true => Some(self.reservation.charge_acknowledged(cost)),
                false => self.reservation.try_charge(cost),
            };
            charge.is_some() || self.reservation.is_full()
        })
        .await;
        charge
    }

    /// Buffers the data if that is allowed.
    fn buffer(&self, write: Write, data: &[u8], charge: Charge) -> Result<Buffering> {
        let Write { caller, file, place, requires, watched } = write;
        check_deadline("write")?;
        let locked = matches!(place, Place::End).then(|| self.shared.locks.is_used());
        let (full, is_half_full) = {
            let mut inner = file.lock();
            let time = self.shared.leases.time();
            if !inner.exclusive_lease.may_buffer(&time)
                || !inner.known.is_without_capability()
                || !inner.buffer.has_room(data.len())
            {
                return Ok(Buffering::MustWait);
            }
            let offset = match place {
                Place::At(offset) => offset,
                Place::End if inner.known.certain().is_some() => inner.size(),
                Place::End => return Ok(Buffering::MustWait),
            };
            let end = end_of(offset, data.len())?;
            if data.is_empty() {
                return Ok(Buffering::Done);
            }
            let is_allowed = match requires {
                Requires::Nothing => true,
                Requires::NoPages => !inner.pages.may_have(&(offset..end)),
                Requires::CurrentPages => inner.pages.is_current(&(offset..end)),
                Requires::CleanVersion(_) if !inner.shown_bytes(offset, end).is_empty() => false,
                Requires::Version(version) | Requires::CleanVersion(version) => inner.known.version() == Some(version),
            };
            let add = || inner.buffer.keep_write(&self.shared.journal, file.inode, offset, data);
            if !is_allowed || !WatchedWrite::buffer(watched, file.inode, add) {
                return Ok(Buffering::MustWait);
            }
            let overwritten = |bytes| self.reservation.charge_acknowledged(bytes);
            let full = inner.write((offset, data, locked), caller.user(), caller.keeps_suid_sgid, charge, overwritten);
            inner.exclusive_lease.buffered(data.len(), time.now);
            (full, inner.buffer.dirty().is_half_full())
        };
        self.shared.files.mark_dirty(file);
        if is_half_full {
            self.writeback.flush_in_background(file.clone(), Scope::All);
        }
        for upload in full {
            self.writeback.upload_in_background(caller.request, file.clone(), upload);
        }
        Ok(Buffering::Done)
    }

    /// Uploads and commits writes without buffering them, after all earlier writes. `failures` is the number of failures
    /// that the file had when the writes began.
    async fn write_direct(&self, write: Write<'_>, (pieces, commit): (&Pieces, Commit), failures: u64) -> Result<()> {
        let (request, file) = (write.caller.request, write.file);
        if pieces.extents.is_empty() {
            return Ok(());
        }
        // Yield so that CPU-intensive work runs on the runtime.
        tokio::task::yield_now().await;
        let (now, begun) = (|| self.shared.leases.time().now, self.shared.leases.time().now);
        self.store_pieces(request, file, pieces).await?;
        let upload = now().saturating_sub(begun);
        let ordering = self.delegations.hurry(file.ordering()).await;
        let _writing = ordering.write_directly();
        self.writeback.flush_for_other(request, file).await?;
        check_deadline("write")?;
        check_no_loss(file, failures)?;
        let _sent = Context::current().deadline.map(|deadline| self.shared.sent.enter(vec![file.inode], deadline));
        let sent = now();
        let version = self.commit_direct(write, (pieces, commit), &ordering).await?;
        let (ended, bytes) = (now(), pieces.extents.iter().map(|(range, ..)| (range.end - range.start) as usize).sum());
        let unbuffered = UnbufferedWrite { bytes, version, upload, commit: ended.saturating_sub(sent) };
        file.lock().exclusive_lease.committed(unbuffered, ended);
        Ok(())
    }

    async fn store_pieces(&self, request: RequestId, file: &FileState, pieces: &Pieces) -> Result<()> {
        let attempt = || async move {
            try_join_all(pieces.uploads.iter().map(|upload| self.writeback.store(request, file, upload)))
                .await
                .map(drop)
        };
        let is_returning = || space_wait::is_returning(&*self.shared.backend, request);
        space_wait::repeat(self.shared.settings.call_timeout, attempt, is_returning).await
    }

    /// Commits an unbuffered write. An append is placed where the file ends when the metadata group applies the commit.
    /// Returns the new data version.
    async fn commit_direct(
        &self,
        write: Write<'_>,
        (pieces, commit): (&Pieces, Commit),
        file: &Ordered<'_>,
    ) -> Result<DataVersion> {
        let Write { caller, watched, .. } = write;
        let (request, clear_suid_sgid) = (caller.request, !caller.keeps_suid_sgid);
        let mtime = Some(self.shared.leases.clock().time_of_day());
        let (inode, append) = (file.inode, matches!(commit, Commit::Append));
        loop {
            let extent = |(range, upload, at): &(Range<u64>, usize, u32)| {
                pieces.uploads[*upload].extent(range.start, *at, range.end - range.start)
            };
            let (extents, generations): (Vec<NewExtent>, Vec<Generation>) =
                pieces.extents.iter().filter_map(extent).unzip();
            let written: Vec<Extent> = extents.iter().filter(|_| !append).map(|new| new.extent.clone()).collect();
            let minimum_size = written.last().map_or(0, Extent::end);
            let commit = match commit {
                Commit::Merged(replaces) => {
                    typed!(Mutation::CommitMerged { inode, extents, generations, replaces, mtime, clear_suid_sgid })
                }
                Commit::Plain | Commit::Append => typed!(Mutation::CommitStored {
                    inode,
                    extents,
                    generations,
                    append,
                    minimum_size,
                    mtime,
                    clear_suid_sgid
                }),
            };
            match self.router.commit_write(request, commit, watched).await {
                Ok((attributes, _)) => {
                    pieces.uploads.iter().for_each(|upload| upload.committed());
                    self.shared.files.committed(&mut file.lock(), written, attributes);
                    return Ok(attributes.data_version);
                }
                Err(error) => {
                    // The loop ends because each retry uses a newer partition table, newer replicas, or the default
                    // pool.
                    let Some(refusal) = Refusal::of(&error) else { return Err(error) };
                    refusal.apply_to(pieces.uploads.iter());
                    self.store_pieces(request, file, pieces).await?;
                }
            }
        }
    }
}

/// Fails if earlier writes have been lost while a write was waiting. The file had `failures` failures before.
fn check_no_loss(file: &FileState, failures: u64) -> Result<()> {
    file.lock().failures.since(failures).map_or(Ok(()), Err)
}

/// Returns whether a file was opened for a lone write, and has not been registered since.
fn is_unregistered(file: &FileState) -> bool {
    file.lock().registration(OpenMode::Write).is_missing()
}

/// Returns whether a write is faster without the exclusive lease. The pages of a mapping never are.
fn avoids_lease(Write { file, requires, .. }: Write, bytes: usize) -> bool {
    let is_plain = matches!(requires, Requires::Nothing) && !is_unregistered(file);
    is_plain && file.lock().exclusive_lease.turn().large_writes().avoids_lease(bytes)
}

/// Returns the end offset of a write, or an error if it exceeds the maximum file size.
fn end_of(offset: u64, bytes: usize) -> Result<u64> {
    let end = offset.checked_add(bytes as u64).filter(|end| *end <= FILE_MAX_BYTES);
    end.ok_or_else(|| FsError::FileTooBig.into())
}

/// Returns the condition under which the pieces of these parts undo no other change.
fn replaced_by(parts: &[&Part], pieces: &Pieces) -> Replaced {
    let mut extents = Vec::new();
    for (range, ..) in &pieces.extents {
        let read = &parts[parts.partition_point(|part| part.offset <= range.start) - 1].basis.extents;
        let from_start = read[read.partition_point(|old| old.end() <= range.start)..].iter();
        extents.extend(from_start.map_while(|old| old.slice(range.start, range.end)));
    }
    let data_version = parts.iter().map(|part| part.basis.version).min().unwrap_or_default();
    Replaced { data_version, extents: Replaced::digest(&extents) }
}

/// Splits unbuffered writes at block boundaries. Pieces of different writes share their blocks. An append must be the only
/// write. The writes have not been acknowledged to the application, so they are not charged to the space reservation and
/// cannot use the write reserve.
fn split(file: &FileState, writes: impl IntoIterator<Item = (Place, Bytes)>) -> Result<Pieces> {
    let (mut extents, block_bytes) = (Vec::new(), tunables().block_bytes);
    // For each upload: its parts, their length, and whether it is inline.
    let mut uploads: Vec<(Vec<Bytes>, u64, bool)> = Vec::new();
    for (place, mut data) in writes {
        let (mut offset, inline) = match place {
            Place::At(offset) => {
                (offset, file.lock().size().max(end_of(offset, data.len())?) <= tunables().inline_bytes as u64)
            }
            Place::End => {
                // No flush turns a lone append into a block, so a growing log would stay in the metadata.
                let would_pile_up = is_unregistered(file) && file.lock().size() >= tunables().synced_inline_bytes;
                (0, data.len() <= tunables().inline_bytes && !would_pile_up)
            }
        };
        let mut is_first = true;
        while !data.is_empty() {
            let length = (block_bytes - offset % block_bytes).min(data.len() as u64);
            let fits = uploads.last().is_some_and(|(_, used, kind)| *kind == inline && used + length <= block_bytes);
            if !std::mem::take(&mut is_first) || !fits {
                uploads.push((Vec::new(), 0, inline));
            }
            let last = uploads.len() - 1;
            let (parts, used, _) = &mut uploads[last];
            extents.push((offset..offset + length, last, *used as u32));
            parts.push(data.split_to(length as usize));
            *used += length;
            offset += length;
        }
    }
    let upload = |(parts, _, inline): (Vec<Bytes>, u64, bool)| {
        let bytes = if let [only] = &parts[..] { only.clone() } else { parts.concat().into() };
        Upload::new(bytes, inline, Charge::default())
    };
    Ok(Pieces { uploads: uploads.into_iter().map(upload).collect(), extents })
}
