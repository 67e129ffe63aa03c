//! The steps of a client: the production cache and exclusive lease, and a model of the file system around them.

use std::time::Duration;

use cairn_client::lease::{Fact, LeaseEvent, MutationScope, ReleasePhase};
use cairn_meta::lease::Renewal;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, ChangeEffects, LeaseGrant, LeaseRecall, NodeKind, XattrPresence};

use super::state::{Cluster, Command, KeepAlive, Lane, Mount, Query, QueryStage, Stage, Work, inode, rules};
use super::{Leases, Without, entries, leader};

/// Returns attributes that encode the value as the file size.
fn attributes(inode: InodeId, value: u8) -> Attributes {
    let time = Timestamp::default();
    Attributes {
        inode,
        kind: NodeKind::File,
        mode: 0o644,
        links: 1,
        uid: 0,
        gid: 0,
        device: 0,
        size: u64::from(value),
        allocated: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        data_version: DataVersion(u64::from(value)),
        xattrs: XattrPresence::default(),
    }
}

// --- Keep-alives.

pub(super) fn send_keep_alive(cluster: &mut Cluster, mount: usize) {
    let at = cluster.now();
    let mount = &mut cluster.mounts[mount];
    mount.budget.keep_alives -= 1;
    mount.number += 1;
    mount.keep_alive = Some(KeepAlive::Sent { carried: mount.checked_in, at });
}

pub(super) fn rest(cluster: &mut Cluster, mount: usize) {
    let mount = &mut cluster.mounts[mount];
    mount.budget.rests -= 1;
    mount.number += 1;
    (mount.is_idle, mount.exclusive_expiry) = (true, Duration::ZERO);
    mount.declaration = Some((mount.checked_in, mount.number));
}

pub(super) fn take_keep_alive(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let now = cluster.now();
    let mount = &mut cluster.mounts[mount];
    let Some(KeepAlive::Answered { mut carried, at, renewal, lost }) = mount.keep_alive.take() else { return };
    if let Renewal::Renewed { epoch, .. } | Renewal::Changed { epoch } = renewal
        && std::mem::take(&mut mount.is_idle)
    {
        if epoch != carried && model.without != Without::EpochOnWaking {
            let _ = mount.cache.adopt(epoch, now);
            (mount.adopted, mount.checked_in, carried) = (epoch, epoch, epoch);
        } else if epoch != carried {
            mount.shared_expiry = at + rules().shared;
        }
        for inode in lost.into_iter().filter(|_| model.without != Without::LostLeases) {
            let _ = mount.cache.lose(inode, now);
        }
    }
    let from = if model.without == Without::HorizonFromSending { now } else { at };
    match renewal {
        Renewal::Renewed { epoch, exclusive } => {
            if epoch == carried && mount.checked_in == epoch && mount.adopted == epoch {
                mount.shared_expiry = mount.shared_expiry.max(from + rules().shared);
                mount.exclusive_expiry = mount.exclusive_expiry.max(from + exclusive);
            }
        }
        Renewal::Changed { epoch } if epoch == carried => {}
        // This is a single step, because the model has no kernel caches and no open files to reclaim.
        Renewal::Changed { epoch } => {
            mount.shared_expiry = Duration::ZERO;
            let _ = mount.cache.adopt(epoch, now);
            mount.adopted = epoch;
            mount.checked_in = epoch;
        }
        Renewal::Ended => end(mount),
        Renewal::Overdue { .. } => {}
    }
}

/// Handles the end of the client's session. Dirty data is lost, and the loss is reported.
fn end(mount: &mut Mount) {
    mount.is_over = true;
    mount.shared_expiry = Duration::ZERO;
    mount.exclusive_expiry = Duration::ZERO;
    mount.dirty = None;
}

// --- Queries.

pub(super) fn send_query(cluster: &mut Cluster, mount: usize) {
    let mount = &mut cluster.mounts[mount];
    mount.budget.queries -= 1;
    mount.query = Some(Query { request: mount.cache.begin_request(), stage: QueryStage::Sent });
}

pub(super) fn take_answer(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let (number, time) = (usize::from(model.renames), cluster.time(mount));
    let mount = &mut cluster.mounts[mount];
    let Some(Query {
        mut request,
        stage: QueryStage::Answered { value, entries: all, sequence, refused, mut generation },
    }) = mount.query.take()
    else {
        return;
    };
    if matches!(model.without, Without::RecallStamp | Without::Generation) {
        // Treat the request as if it had just been sent.
        mount.cache.abandoned(request);
        request = mount.cache.begin_request();
    }
    if model.without == Without::Generation {
        generation = mount.adopted;
    }
    let grant = LeaseGrant { generation, refused: if refused { vec![inode(number)] } else { Vec::new() } };
    let mut facts = vec![Fact::Attributes(attributes(inode(number), value))];
    facts.extend((model.lookups > 0).then(|| entries::fact(all)));
    mount.cache.answered(request, Some(&grant), sequence, facts);
    for _ in 0..model.lookups {
        mount.cache.serve_name(inode(0), &entries::name(0), &time);
    }
}

// --- Changes.

fn send(model: &Leases, mount: &mut Mount, lane: Lane, command: Command) {
    let touched = match command {
        Command::GiveUp => None,
        _ if model.without == Without::Busy => Some(Vec::new()),
        _ => Some(vec![inode(0)]),
    };
    let names = Vec::from_iter(entries::changed(model, command).map(|(place, _)| (inode(0), entries::name(place))));
    let own = touched.map(|inodes| mount.cache.begin_mutation(MutationScope { inodes, names, flushes: false }));
    let request = (command == Command::Acquire).then(|| mount.cache.begin_exclusive_request());
    mount.work[lane as usize] = Some(Work { command, own, request, stage: Stage::Sent, outcome: None });
}

pub(super) fn send_change(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let value = 10 * (mount as u8 + 1);
    let is_chmod = model.pages && mount == 1 && cluster.mounts[mount].budget.changes == model.budgets[mount].changes;
    let mount = &mut cluster.mounts[mount];
    mount.budget.changes -= 1;
    let command = if is_chmod { Command::Chmod } else { Command::Change(value + mount.budget.changes) };
    send(model, mount, Lane::Own, command);
}

pub(super) fn send_acquire(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let mount = &mut cluster.mounts[mount];
    mount.budget.acquires -= 1;
    send(model, mount, Lane::Own, Command::Acquire);
}

pub(super) fn buffer(cluster: &mut Cluster, mount: usize) {
    let value = 10 * (mount as u8 + 1) + 5;
    let mount = &mut cluster.mounts[mount];
    mount.budget.writes -= 1;
    mount.dirty = Some(value + mount.budget.writes);
}

pub(super) fn take_done(model: &Leases, cluster: &mut Cluster, number: usize, lane: Lane) {
    let now = cluster.now();
    let mount = &mut cluster.mounts[number];
    let Some(work) = mount.work[lane as usize].take() else { return };
    let Stage::Answered { sequence, held, generation, exclusive } = work.stage else {
        // The session has ended.
        if let Some(own) = work.own {
            mount.cache.mutation_refused(own);
        }
        return end(mount);
    };
    if let Some(own) = work.own {
        let held = held.into_iter().map(|(inode, value)| attributes(inode, value)).collect();
        let changed = work.outcome.unwrap_or_default();
        let names = entries::effects(model, work.command);
        mount.cache.mutation_made(own, &ChangeEffects { sequence, changed, held, generation }, names);
    }
    if let Some(request) = work.request {
        let recalled = mount.cache.exclusive_answered(request, Some(inode(0)));
        if mount.exclusive.answered(exclusive, recalled, now) {
            mount.owes_give_up = true;
        }
    }
    match work.command {
        Command::Flush(value) => mount.dirty = mount.dirty.filter(|dirty| *dirty != value),
        Command::GiveUp => {
            mount.exclusive.apply(LeaseEvent::End(ReleasePhase::Sending));
            mount.owes_give_up = false;
            if let Some(ticket) = mount.obeying.take() {
                leader::recall_done(cluster, number, ticket);
            }
        }
        Command::Change(_) | Command::Chmod | Command::Acquire => {}
    }
}

// --- Recalls.

/// Delivers a recall, and returns whether the client can acknowledge it immediately.
pub(super) fn is_recalled(cluster: &mut Cluster, mount: usize, recall: &LeaseRecall) -> bool {
    let LeaseRecall { inode, ticket, exclusive, options, .. } = *recall;
    let now = cluster.now();
    let mount = &mut cluster.mounts[mount];
    if !options.same_data || mount.cache.recall_metadata(inode, now).is_none() {
        let _ = mount.cache.recall(inode, exclusive, now);
    }
    if exclusive {
        mount.exclusive.apply(LeaseEvent::StopBuffering);
        mount.obeying = Some(ticket);
    }
    !exclusive
}

/// Delivers the recall of some entries of the directory.
pub(super) fn recall_entries(model: &Leases, cluster: &mut Cluster, mount: usize, ticket: u64, names: &[Name]) {
    let now = cluster.now();
    let mount = &mut cluster.mounts[mount];
    let keeps = mount.cache.recall_entries(inode(0), names, now).is_some();
    if !keeps {
        let _ = mount.cache.recall(inode(0), false, now);
    }
    mount.acknowledgments.push((ticket, keeps && model.without != Without::OpenInAnswer));
}

/// Flushes dirty data, or releases the lease if there is none. The recall is acknowledged after the release.
pub(super) fn obey(model: &Leases, cluster: &mut Cluster, mount: usize) {
    let mount = &mut cluster.mounts[mount];
    let dirty = mount.dirty.filter(|_| model.without != Without::FlushBeforeAnswer || mount.obeying.is_none());
    // With `Without::FlushBeforeAnswer`, the flush follows the release.
    if dirty.is_none() {
        mount.exclusive.apply(LeaseEvent::Begin(ReleasePhase::Sending));
    }
    send(model, mount, Lane::Recall, dirty.map_or(Command::GiveUp, Command::Flush));
}
