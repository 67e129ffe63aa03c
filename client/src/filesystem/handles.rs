//! Opens, creates and releases files.

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::inode_flags::InodeFlags;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    AccessRule, AttributeChanges, Attributes, Mutation, NewNode, NodeKind, OpenMode,
};
use cairn_proto::typed;
use cairn_runtime::boxed;
use parking_lot::Mutex;

use super::access_times::AccessTimes;
use super::cache::MetadataCache;
use super::delegation_policy::DelegationPolicy;
use super::delegations::Delegations;
use super::locks::Locks;
use super::registrations::Registrations;
use super::shared::Shared;
use super::updates::Updates;
use super::{Caller, CallerGroups};
use crate::calls::context::thread;
use crate::calls::outcomes;
use crate::cluster::ClientError;
use crate::handover::Key;
use crate::open_files::lone_writes::{LoneWrites, WriteHistory};
use crate::open_files::{FileHandle, FileState, HandleTable, KernelPages, OpenOptions, OpenReference};

component! {
    /// The files that applications have open, by handle number.
    pub struct Handles {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        delegations: Arc<Delegations>,
        access_times: Arc<AccessTimes>,
        policy: Arc<DelegationPolicy>,
        registrations: Arc<Registrations>,
        updates: Arc<Updates>,
        locks: Arc<Locks>,
    } with {
        table: HandleTable<FileHandle> = HandleTable::default(),
        lone_writes: Mutex<LoneWrites> = Mutex::default(),
    }
}

impl Handles {
    /// Returns the open files.
    pub(super) fn table(&self) -> &HandleTable<FileHandle> {
        &self.table
    }

    /// Returns the open file with this handle number.
    pub fn handle(&self, number: u64) -> Result<Arc<FileHandle>, ClientError> {
        self.table.get(number)
    }

    /// Looks a name up for a thread that is repeating a system call, and keeps the inode usable for that call.
    #[boxed]
    pub async fn look_up_and_keep(
        &self,
        caller: Caller,
        thread: u32,
        place: (InodeId, Name),
    ) -> Result<Attributes, ClientError> {
        self.registrations.look_up_and_keep(caller, thread, place).await
    }

    /// Opens a file and returns the handle's number.
    #[boxed]
    pub async fn open(&self, caller: Caller, inode: InodeId, options: OpenOptions) -> Result<u64, ClientError> {
        let mut reference = self.shared.files.reference(inode, options.mode());
        let is_first = !reference.file().lock().registration(OpenMode::Write).is_registered();
        if is_first
            && options.write_only
            && let Some(known) = self.open_for_lone_write(&mut reference)
        {
            return Ok(self.add_handle(caller.user(), reference, options, Some(known))?.0);
        }
        let known = self.registrations.keep_open(caller.request, &reference).await?;
        // A new registration has brought current attributes, which usually show that the file has no flags.
        if !is_first || reference.file().lock().known.newest().is_none_or(|known| known.xattrs.others) {
            self.updates.check_flags(caller, inode, options).await?;
        }
        Ok(self.add_handle(caller.user(), reference, options, known)?.0)
    }

    /// Opens a file under its shared lease if a lone write is expected, and then returns its attributes.
    fn open_for_lone_write(&self, reference: &mut OpenReference) -> Option<Attributes> {
        let (inode, lease_time) = (reference.file().inode, self.shared.settings.write_release_delay);
        reference.file().lock().history = WriteHistory::Opened;
        if !self.cache.may_write_unregistered() || !self.lone_writes.lock().predict(inode, lease_time) {
            return None;
        }
        // The reader must exist before the lease is checked, so that a later recall finds it.
        let reader = self.shared.files.reference(inode, OpenMode::Read);
        // A file with other extended attributes may have flags or capabilities.
        let known = self.cache.opens_from_memory(&reader)?.attributes.filter(|known| !known.xattrs.others)?;
        reference.count_as_reader();
        Some(known)
    }

    /// Opens a file from memory, and returns the handle with its number. Returns `None` if the open needs the cluster.
    pub fn try_open(&self, caller: Caller, inode: InodeId, options: OpenOptions) -> Option<(u64, Arc<FileHandle>)> {
        let reference = self.shared.files.reference(inode, options.mode());
        let known = self.cache.opens_from_memory(&reference)?;
        if options.write && self.cache.try_flags(inode)?.forbid(options.append) {
            return None;
        }
        self.add_handle(caller.user(), reference, options, known.attributes).ok()
    }

    /// Creates a file and opens it. Another client may create the same name concurrently. If the caller is root and the
    /// name refers to a regular file, this function opens the existing file. Otherwise the open needs a permission
    /// check. The function then fails with `Stale`, which makes the kernel look up the name again.
    pub async fn create(
        &self,
        caller: Caller,
        parent: InodeId,
        name: Name,
        mode: u32,
        options: OpenOptions,
    ) -> Result<(Attributes, u64), ClientError> {
        self.create_with(caller, None, (parent, name), mode, options).await
    }

    /// Works like [`Self::create`]. The kernel repeats a call only once, so a repeated call passes the caller's `groups`.
    /// An existing file is then also opened if the caller certainly has the permission.
    #[boxed]
    pub async fn create_with(
        &self,
        caller: Caller,
        groups: Option<CallerGroups>,
        (parent, name): (InodeId, Name),
        mode: u32,
        options: OpenOptions,
    ) -> Result<(Attributes, u64), ClientError> {
        if let Some(made) = outcomes::created() {
            // An earlier attempt has created the file, but its handle has ended with its session.
            let number = self.open(caller, made.inode, OpenOptions { truncate: false, ..options }).await?;
            return Ok((self.cache.observe(made), number));
        }
        let Caller { request, uid, gid, umask, .. } = caller;
        let mutation = typed!(Mutation::Create {
            parent,
            name: name.clone(),
            node: NewNode::File,
            mode: mode & 0o7777,
            umask,
            uid,
            gid,
            exclusive: options.exclusive,
            open: Some(options.mode()),
            exclusive_lease: options.write,
        });
        loop {
            let (attributes, is_new, reference) =
                self.registrations.make_and_open(request, parent, mutation.clone(), options.mode()).await?;
            let shown = reference.file().observe(attributes);
            if is_new {
                self.policy.record_create(request, parent, &name).await;
                return Ok((shown, self.add_handle(caller.user(), reference, options, None)?.0));
            }
            let is_permitted = match &groups {
                _ if uid == 0 && caller.keeps_suid_sgid => true,
                Some(groups) => self.updates.may_open_found(caller, groups, parent, &shown, options).await?,
                None => false,
            };
            if attributes.kind != NodeKind::File || !is_permitted {
                return Err(FsError::Stale.into());
            }
            match self.open_found(caller, reference, shown, options).await {
                // The file that had this name has been removed in the meantime, so the create can be retried.
                Err(ClientError::Fs(FsError::Stale)) => {}
                result => return result,
            }
        }
    }

    /// Opens the existing file after a create request has found that the name is already in use.
    async fn open_found(
        &self,
        caller: Caller,
        reference: OpenReference,
        mut shown: Attributes,
        options: OpenOptions,
    ) -> Result<(Attributes, u64), ClientError> {
        self.registrations.register(caller.request, &reference).await?;
        if shown.xattrs.others {
            self.updates.check_flags(caller, shown.inode, options).await?;
        }
        if options.truncate {
            // After a create request, Linux assumes that the file is new and does not truncate it. The client must
            // therefore truncate the existing file itself.
            let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
            self.shared.wait_for_late_pages(shown.inode).await?;
            shown = self.updates.set_by_name(caller, shown.inode, changes).await?;
        }
        Ok((shown, self.add_handle(caller.user(), reference, options, None)?.0))
    }

    /// Creates and opens an unnamed file (O_TMPFILE). link(2) can give it a name later, unless O_EXCL was set.
    #[boxed]
    pub async fn create_unnamed(
        &self,
        caller: Caller,
        parent: InodeId,
        mode: u32,
        options: OpenOptions,
    ) -> Result<(Attributes, u64), ClientError> {
        let Caller { request, uid, gid, umask, .. } = caller;
        let mutation = typed!(Mutation::CreateUnnamed {
            parent,
            mode: mode & 0o7777,
            umask,
            uid,
            gid,
            open: options.mode(),
            exclusive_lease: options.write,
            may_be_named: !options.exclusive,
        });
        let (attributes, _, reference) =
            self.registrations.make_and_open(request, parent, mutation, options.mode()).await?;
        let shown = reference.file().observe(attributes);
        Ok((shown, self.add_handle(caller.user(), reference, options, None)?.0))
    }

    /// Creates the handle for an open file. `known` holds the attributes if they were just read from memory. Fails with
    /// `Stale` if the name by which the caller found the file has been removed since the lookup. The kernel then looks
    /// up the name again.
    fn add_handle(
        &self,
        user: Option<u32>,
        reference: OpenReference,
        options: OpenOptions,
        known: Option<Attributes>,
    ) -> Result<(u64, Arc<FileHandle>), FsError> {
        if reference.came_too_late() {
            return Err(FsError::Stale);
        }
        let pages = self.kernel_pages(reference.file(), options, known);
        let (number, handle) = self.table.insert(FileHandle::new(reference, options, pages, user));
        handle.enter_in_journal(number);
        if let Some(thread) = thread() {
            self.cache.repeated_calls().opened(thread, handle.file().inode);
        }
        if options.write {
            // A successor must know the data version of the pages that the kernel already has.
            self.shared.files.note_changes(handle.file());
        }
        if pages == KernelPages::Keep && !options.write {
            self.access_times.opened_to_read(&handle);
        }
        Ok((number, handle))
    }

    /// Decides how a new handle uses the kernel's page cache.
    fn kernel_pages(&self, file: &FileState, options: OpenOptions, known: Option<Attributes>) -> KernelPages {
        let time = self.shared.leases.time();
        let Some(attributes) = known.or_else(|| self.cache.try_attributes_of(file)) else {
            return KernelPages::Bypass;
        };
        // Current pages are worth keeping. A recall has left them only if it could not change the data.
        let has_pages = self.shared.leases.lock().pages_of(file.inode) == Some(attributes.data_version);
        let is_alone = !self.cache.recent_recalls().contains(file.inode, time.now);
        let may_cache = match options.mode() {
            // Appends bypass the page cache, because the kernel may not know where the file currently ends.
            OpenMode::Write if options.append => false,
            // With O_DIRECT alone, Linux would end a read at the size that it has cached.
            _ if options.direct && !options.write_only => false,
            // An append must drop the last page, and Linux lets a concurrent read use a page that is being dropped.
            _ if file.lock().pages.has_appender() => false,
            OpenMode::Write => has_pages || (is_alone && file.lock().exclusive_lease.may_buffer(&time)),
            OpenMode::Read => (has_pages || is_alone) && !self.may_have_forbidden_pages(file, &attributes),
        };
        // Under `strictatime`, the client must see every read in order to update the access time.
        if !may_cache || self.shared.settings.access_rule == AccessRule::Strict {
            return KernelPages::Bypass;
        }
        let version = attributes.data_version;
        // The kernel keeps its cached pages under two conditions: the pages belong to the current data version, and no
        // other client has changed the file since the pages were read.
        let keeps = self.shared.leases.read_cached(|cache, time| Some(cache.opened(file.inode, version, time)));
        let must_see_reads = || {
            let shown = file.lock().shown(attributes);
            !options.write && !options.no_atime && self.access_times.would_replace_chosen(&shown)
        };
        if keeps == Some(true) && !must_see_reads() { KernelPages::Keep } else { KernelPages::Renew }
    }

    /// Returns whether a file may be protected and yet have a writable mapping, which FUSE cannot refuse. The kernel's
    /// pages can then hold changes that will be discarded.
    fn may_have_forbidden_pages(&self, file: &FileState, attributes: &Attributes) -> bool {
        let has_writer = || file.lock().registration(OpenMode::Write).is_used();
        attributes.xattrs.others && has_writer() && self.cache.try_flags(file.inode).is_none_or(InodeFlags::any)
    }

    /// Releases a handle after its last descriptor has been closed.
    pub fn release(&self, handle: u64) {
        self.shared.files.losses.barriers.end_locks(|lost| lost.handle == handle);
        if let Some(closed) = self.table.remove(handle) {
            self.shared.journal.remove(Key::handle(handle));
            if closed.writable {
                self.delegations.closes().closed(closed.file(), closed.user(), true);
                let history = std::mem::take(&mut closed.file().lock().history);
                self.lone_writes.lock().closed(history);
            }
            self.locks.release_locks(closed.file().inode, handle);
        }
    }

    /// Returns the number of open file handles.
    pub fn open_handles(&self) -> usize {
        self.table.count()
    }
}
