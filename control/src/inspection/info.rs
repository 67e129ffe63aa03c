//! `cairnctl info`: explains one file or directory.

use std::fmt;

use cairn_admin::cluster_report::{UsageView, bytes, counted};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::SessionId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::inspection::{HIDDEN_SESSION, InodeDetails, InspectRequest, PathDetails, StoredDetails};
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::snapshots::SnapshotStatus;
use cairn_proto::storage_class::StorageClass;
use cairn_proto::typed;
use clap::Args;
use serde::Serialize;

use super::blocks::{DataView, storage_text};
use crate::admin::path_bytes;
use crate::clients::locks::Locks;
use crate::error::ControlError;
use crate::output::{self, directory_text};
use crate::paths::{ClusterPath, Reading};
use crate::snapshots::connection::{Connection, Selection};
use crate::snapshots::copies::interruption;
use crate::snapshots::interval;

const WHAT: &str = "describe the file";

/// `cairnctl info`
#[derive(Args)]
pub(crate) struct InfoArguments {
    #[command(flatten)]
    selection: Selection,
    /// The file or directory, given as a path on a mount or from the cluster's root.
    #[arg(value_name = "PATH")]
    path: ClusterPath,
    /// List each block of a file with its disks.
    #[arg(long)]
    blocks: bool,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct InfoView {
    path: String,
    inode: u64,
    kind: &'static str,
    /// The size in bytes, or the number of entries of a directory.
    size: u64,
    mode: String,
    uid: u32,
    gid: u32,
    links: u32,
    immutable: bool,
    append_only: bool,
    /// False if a client has not sent its buffered changes and locks in time.
    current: bool,
    /// That client, if the leader names it.
    silent_client: Option<String>,
    class: Option<String>,
    /// Null unless the inode is a regular file.
    data: Option<DataView>,
    /// The usage below a directory.
    used_bytes: Option<u64>,
    used_inodes: Option<u64>,
    /// What the tightest quota leaves, even if that quota is not visible.
    quota_free_bytes: Option<u64>,
    quota_free_inodes: Option<u64>,
    quotas: Vec<UsageView>,
    snapshots: Vec<Snapshot>,
    snapshot_count: u64,
    /// The snapshots that have another inode at this path.
    replaced_snapshots: Vec<Snapshot>,
    replaced_snapshot_count: u64,
    leases: Vec<Lease>,
    lease_count: u64,
    /// Whether the leader has stopped granting leases.
    uncached: bool,
    locks: Locks,
}

#[derive(Serialize)]
struct Snapshot {
    id: u64,
    name: String,
    /// Null if the directory is not visible.
    directory: Option<String>,
    created_s: i64,
}

/// The session and the client are null if they are not visible.
#[derive(Serialize)]
struct Lease {
    kind: &'static str,
    session: Option<u64>,
    client: Option<String>,
}

/// Runs `cairnctl info`.
pub(crate) async fn run(arguments: &InfoArguments) -> Result<(), ControlError> {
    interruption::end_quietly();
    let view = arguments.selection.with(async |connection| fetch(connection, arguments).await).await?;
    output::show(&view, arguments.json);
    Ok(())
}

async fn fetch(connection: &mut Connection<'_>, arguments: &InfoArguments) -> Result<InfoView, ControlError> {
    let absolute = path_bytes(&arguments.path.resolve(connection.scope(), Reading::Entry).await?);
    let path = directory_text(&absolute);
    let not_found = || {
        let remedy =
            "give a path on a mount, or one from the cluster's root without `..`, `.snapshots` and symbolic links";
        ControlError::failed(format!("there is no file or directory \"{}\"", Printable(&path)), remedy)
    };
    let PathDetails { inode, silent, replaced, replaced_count: replaced_snapshot_count } =
        connection.inspect(WHAT, typed!(InspectRequest::Path(absolute))).await?;
    let silent_client = silent.as_ref().filter(|(session, _)| *session != HIDDEN_SESSION).map(|(_, name)| name.clone());
    if inode.is_none() && silent.is_some() {
        let reason = format!("{}; check that client, and try again", out_of_date(silent_client.as_deref()));
        return Err(ControlError::failed(format!("cannot find out whether \"{}\" exists", Printable(&path)), reason));
    }
    let details = inode.ok_or_else(not_found)?;
    let (inode, kind) = (details.stored.attributes.inode, details.stored.attributes.kind);
    let (mut data, mut next) = ((kind == NodeKind::File).then(|| DataView::new(arguments.blocks)), Some(0));
    while let Some((data, from)) = data.as_mut().zip(next) {
        let page =
            connection.inspect(WHAT, typed!(InspectRequest::Blocks { inode, from })).await?.ok_or_else(not_found)?;
        next = page.next;
        data.add(page);
    }
    let replaced_snapshots = replaced.into_iter().map(Snapshot::of).collect();
    Ok(InfoView { silent_client, replaced_snapshots, replaced_snapshot_count, ..InfoView::of(path, details, data) })
}

fn out_of_date(client: Option<&str>) -> String {
    let client = client.map_or_else(|| "a client".to_owned(), |name| format!("the client {}", Printable(name)));
    format!("{client} has not released its lease in time, so its latest changes and locks are not shown")
}

impl Snapshot {
    fn of((directory, snapshot): (Option<Vec<u8>>, SnapshotStatus)) -> Self {
        let directory = directory.as_deref().map(directory_text);
        Self { id: snapshot.id.0, name: snapshot.name, directory, created_s: snapshot.created.seconds }
    }

    fn text(&self) -> String {
        let directory = Printable(self.directory.as_deref().unwrap_or("a parent directory"));
        format!("{} of {directory}, {}", Printable(&self.name), Timestamp { seconds: self.created_s, nanos: 0 })
    }
}

fn class_text(StorageClass { pool, after_s }: StorageClass) -> String {
    let text = storage_text(pool.code().map(|code| code.to_string()), pool.copies(0), pool.label());
    if after_s > 0 { format!("{text} after {}", interval::text(after_s.into())) } else { text }
}

impl InfoView {
    fn of(path: String, details: InodeDetails, data: Option<DataView>) -> Self {
        let InodeDetails { stored, is_current, exclusive, shared, shared_count, is_uncached, locks } = details;
        let StoredDetails { attributes, flags, class, usage, quotas, snapshots, snapshot_count } = stored;
        let lease = |kind, holder: SessionId| {
            let known = locks.clients.iter().find(|(session, _)| *session == holder);
            let (session, client) = known.map(|(session, client)| (session.0, client.clone())).unzip();
            Lease { kind, session, client }
        };
        let mut leases = Vec::from_iter(exclusive.map(|holder| lease("exclusive", holder)));
        leases.extend(shared.into_iter().map(|holder| lease("shared", holder)));
        Self {
            path,
            inode: attributes.inode.0,
            kind: match attributes.kind {
                NodeKind::File => "file",
                NodeKind::Directory => "directory",
                NodeKind::Symlink => "symlink",
                NodeKind::Fifo => "fifo",
                NodeKind::Socket => "socket",
                NodeKind::CharDevice | NodeKind::BlockDevice => "device",
            },
            size: attributes.size,
            mode: format!("{:04o}", attributes.mode),
            uid: attributes.uid,
            gid: attributes.gid,
            links: attributes.links,
            immutable: flags.immutable,
            append_only: flags.append_only,
            current: is_current,
            silent_client: None,
            class: class.map(class_text),
            data,
            used_bytes: usage.used.map(|used| used.bytes),
            used_inodes: usage.used.map(|used| used.inodes),
            quota_free_bytes: usage.tightest.bytes.map(|limit| limit.free()),
            quota_free_inodes: usage.tightest.inodes.map(|limit| limit.free()),
            quotas: quotas.iter().map(UsageView::of).collect(),
            snapshots: snapshots.into_iter().map(Snapshot::of).collect(),
            snapshot_count,
            replaced_snapshots: Vec::new(),
            replaced_snapshot_count: 0,
            leases,
            lease_count: shared_count + u64::from(exclusive.is_some()),
            uncached: is_uncached,
            locks: Locks::of(locks, true),
        }
    }
}

impl fmt::Display for InfoView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, inode, mode, uid, gid, .. } = self;
        let links = counted(self.links.into(), "link");
        writeln!(f, "{}: {kind}, inode {inode}, mode {mode}, owner {uid}:{gid}, {links}", Printable(&self.path))?;
        let size = match self.used_bytes.zip(self.used_inodes) {
            Some((used, inodes)) => format!("{} in {}", bytes(used), counted(inodes, "inode")),
            None if self.kind == "directory" => output::quantity(self.size, "entry", "entries"),
            None => bytes(self.size),
        };
        section(f, "size", [size])?;
        let flags = [self.immutable.then_some("immutable"), self.append_only.then_some("append-only")];
        section(f, "flags", flags.into_iter().flatten())?;
        section(f, "class", &self.class)?;
        self.data.iter().flat_map(DataView::sections).try_for_each(|(title, lines)| section(f, title, lines))?;
        let free = [self.quota_free_bytes.map(bytes), self.quota_free_inodes.map(|free| counted(free, "inode"))];
        let free = free.into_iter().flatten().map(|free| format!("{free} left"));
        section(f, "quotas", self.quotas.iter().map(UsageView::to_string).chain(free))?;
        let own = self.snapshots.iter().map(Snapshot::text).chain(rest(self.snapshot_count, self.snapshots.len()));
        let more = rest(self.replaced_snapshot_count, self.replaced_snapshots.len());
        let replaced = self.replaced_snapshots.iter().map(Snapshot::text).chain(more);
        section(f, "snapshots", own.chain(replaced.map(|text| text + ", with an earlier file at this path")))?;
        let leases = self.leases.iter().map(|Lease { kind, session, client }| match session.zip(client.as_ref()) {
            Some((session, client)) => format!("{kind}  session {session}  {}", Printable(client)),
            None => format!("{kind}  another client"),
        });
        let uncached = self.uncached.then(|| "no new leases are granted, because clients contend for it".to_owned());
        section(f, "leases", leases.chain(rest(self.lease_count, self.leases.len())).chain(uncached))?;
        section(f, "locks", self.locks.to_string().lines())?;
        if !self.current {
            writeln!(f, "{}", out_of_date(self.silent_client.as_deref()))?;
        }
        Ok(())
    }
}

fn rest(total: u64, listed: usize) -> Option<String> {
    (total > listed as u64).then(|| format!("and {} more", total - listed as u64))
}

fn section(f: &mut fmt::Formatter<'_>, mut title: &str, lines: impl IntoIterator<Item: fmt::Display>) -> fmt::Result {
    for line in lines {
        writeln!(f, "{:11}{line}", std::mem::take(&mut title))?;
    }
    if title.is_empty() { Ok(()) } else { writeln!(f, "{title:11}none") }
}
