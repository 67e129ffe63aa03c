//! Decides whether a chunk server may register. The server must be reachable, and no other server may have the same
//! identity.
//!
//! A chunk server's identity is tied to the address from which the server last registered. The leader cannot
//! distinguish a clone of a machine from a machine that has moved. In both cases, a known identity registers from a new
//! address. The leader therefore accepts the new address only after the server at the old address has been unresponsive
//! for a long time. That time must be long enough for any leader to consider the server lost. The server's disks then
//! start without partitions, like empty disks, because a clone may lack blocks that the original machine has stored.
//! An administrator can confirm the move instead. The wait then ends, and the disks keep their partitions.
//!
//! Nor can anybody tell a wiped data directory from the mount point of a missing volume. A server therefore asks before
//! it formats one, and needs an administrator's confirmation if its name is known. It also asks before it formats a
//! new disk, because a data directory that has gone back to an earlier state may not list all its disks.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_net::transport::{TransportError, ask};
use cairn_proto::ids::{DiskUuid, Incarnation};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::protocol::chunk_control::Registration;
use cairn_proto::protocol::refused_servers::RefusedServer;
use cairn_proto::typed;

use crate::errors::{forbidden, invalid, unavailable};
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::replication::rebalance;
use crate::namespace::{cluster, weights};

/// The timeout for probing an address. The registering server waits during the probe.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(800);

/// The maximum length of the name of a failure domain.
const FAILURE_DOMAIN_MAX_BYTES: usize = 255;
/// The maximum number of disks per server, including failed disks.
const DISKS_MAX: usize = 1024;

/// The result of probing an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Responder {
    /// A chunk server with this incarnation.
    Server(Incarnation),
    /// A server responds but does not identify itself. It may still be starting.
    Unidentified,
    /// No server of this cluster responds.
    Nobody,
}

/// What a registration means for the known servers.
enum Standing {
    /// The server is known at this address.
    Known,
    /// No known server stands in its way.
    Free,
    /// The server is known at this other address, where it no longer responds.
    Moved { from: SocketAddr, silence: Duration },
}

/// Rejects a registration that would harm the cluster, and lists it for `cairnctl status`. The error message says what
/// to change.
pub(super) async fn check(context: &Context, leader: &Leader, new: &Registration) -> Result<(), ServiceError> {
    let lost = context.options.timings.chunk_lost;
    let (result, moved_from) = match examine(context, leader, new).await {
        Ok(Standing::Known) => (Ok(()), None),
        Ok(Standing::Moved { from, silence }) if silence <= lost => (Err(unconfirmed(new, from, lost)), Some(from)),
        Ok(Standing::Free | Standing::Moved { .. }) => (reset_partitions(context, leader, new).await, None),
        Err(error) => (Err(error), None),
    };
    match &result {
        Ok(()) => leader.refused.forget(&new.name, new.address),
        Err(ServiceError::Forbidden { reason }) => {
            leader.refused.record(new, moved_from, reason.clone(), context.clock.monotonic());
        }
        Err(_) => {}
    }
    result
}

/// Returns the refused registration of a server whose move an administrator confirms, or `None` if the address is
/// recorded already. Only the long wait is waived: the server must still be silent at its recorded address.
pub(super) async fn check_move(
    context: &Context,
    leader: &Leader,
    name: &str,
    address: SocketAddr,
) -> Result<Option<Registration>, ServiceError> {
    let pending = leader.refused.pending(name, context.clock.monotonic());
    if pending.len() > 1 {
        return Err(invalid(format!("{name} is running at several new addresses; stop all copies but one")));
    }
    let Some(new) = pending.into_iter().find(|new| new.address == address) else {
        let servers = leader.chunk_servers.servers();
        return match servers.iter().any(|known| known.record.name == name && known.record.address == address) {
            true => Ok(None),
            false => Err(invalid(format!(
                "{name} is not waiting at {address} for the confirmation of a move; check `cairnctl status`"
            ))),
        };
    };
    match examine(context, leader, &new).await? {
        Standing::Moved { from, silence } if silence <= context.options.timings.chunk_timeout => {
            Err(unavailable(format!("this leader is new, and {name} may still report from {from}")))
        }
        _ => Ok(Some(new)),
    }
}

/// Fails unless a server may format its empty data directory, and lists a refusal for `cairnctl status`.
pub(super) async fn check_format(
    context: &Context,
    leader: &Leader,
    name: &str,
    address: SocketAddr,
) -> Result<(), ServiceError> {
    leader.second_group.check()?;
    let recorded = cluster::chunk_servers(&*context.fresh_view().await?).map_err(broken)?;
    if recorded.iter().all(|known| known.name != name) {
        return Ok(());
    }
    let (timeout, now) = (context.options.timings.chunk_timeout, context.clock.monotonic());
    let running = leader.chunk_servers.servers().into_iter().find(|known| {
        let is_other = known.record.name == name && known.record.address != address;
        is_other && known.seen.is_some() && known.silence(now) <= timeout
    });
    let reason = match &running {
        Some(other) => name_in_use(name, address, other.record.address),
        None => format!(
            "{name} has had data in this cluster, but its data directory is empty now. If a volume is missing, mount \
             it. If the data is lost for good, run `cairnctl node wiped {name}`"
        ),
    };
    let refusal = RefusedServer { name: name.to_owned(), address, moved_from: None, reason: reason.clone() };
    if leader.refused.may_format(refusal, running.is_some(), now) { Ok(()) } else { Err(forbidden(reason)) }
}

/// Fails if a server that wants to format a new disk does not know every disk of its last registration, and lists the
/// refusal for `cairnctl status`.
pub(super) async fn check_new_disk(
    context: &Context,
    leader: &Leader,
    name: &str,
    address: SocketAddr,
    (incarnation, known): (Incarnation, Vec<DiskUuid>),
) -> Result<(), ServiceError> {
    leader.second_group.check()?;
    let record = cluster::chunk_server(&*context.fresh_view().await?, incarnation).map_err(broken)?;
    let recorded = record.map(|record| record.disks).unwrap_or_default();
    let Some((disk, _, _)) = recorded.into_iter().find(|(_, uuid, _)| !known.contains(uuid)) else { return Ok(()) };
    let reason = format!(
        "{name} has had disk {disk}, but its data directory has gone back to before that disk was added, so an empty \
         directory in `disks` may be its mount point. Mount the disk. If it is lost for good, start the server once \
         without the empty directories in `disks`"
    );
    let refusal = RefusedServer { name: name.to_owned(), address, moved_from: None, reason: reason.clone() };
    leader.refused.record_final(refusal, context.clock.monotonic());
    Err(forbidden(reason))
}

/// Allows the server that waits under this name to format its empty data directory.
pub(super) fn confirm_wipe(context: &Context, leader: &Leader, name: &str) -> Result<(), ServiceError> {
    match leader.refused.confirm_wipe(name, context.clock.monotonic()) {
        0 => Err(invalid(format!(
            "{name} is not waiting with an empty data directory; start it first, and check `cairnctl status`"
        ))),
        1 => Ok(()),
        _ => Err(invalid(format!("{name} is running at several addresses; stop all copies but one"))),
    }
}

async fn examine(context: &Context, leader: &Leader, new: &Registration) -> Result<Standing, ServiceError> {
    check_size(new)?;
    let members = context.group.status().members;
    let group_is_local = members.iter().all(|member| member.member.address.ip().is_loopback());
    check_address(new.address, group_is_local)?;
    if weights::was_removed(&*context.group.view(), new.incarnation).map_err(broken)? {
        return Err(forbidden(format!(
            "{} was removed from this cluster with `cairnctl node remove`; stop it. To add its machine again, start \
             the server with empty data and disk directories",
            new.name
        )));
    }
    let servers = leader.chunk_servers.similar(&new.name, new.incarnation);
    let timings = &context.options.timings;
    let same_data = servers.iter().find(|known| known.record.incarnation == new.incarnation);
    if let Some(known) = same_data.filter(|known| known.record.address == new.address) {
        // Any peer can learn a server's incarnation (the ID of its data directory), so a matching incarnation does not
        // prove that this is the same machine. A different name is therefore accepted only after the heartbeats under
        // the old name have stopped.
        if known.record.name != new.name && known.silence(context.clock.monotonic()) <= timings.chunk_timeout {
            return Err(forbidden(format!(
                "{} is registering with the data directory and the address of {}. If that server was renamed, it \
                 will be accepted once no heartbeat has arrived under the old name for {} s",
                new.name,
                known.record.name,
                timings.chunk_timeout.as_secs()
            )));
        }
        return Ok(Standing::Known);
    }
    let mut standing = Standing::Free;
    for known in servers.iter().filter(|known| known.record.address != new.address) {
        let (record, silence) = (&known.record, known.silence(context.clock.monotonic()));
        let is_same = record.incarnation == new.incarnation;
        // A server with other disks needs no confirmation, so a new leader first waits for the known one's heartbeat.
        let may_report = !is_same || known.seen.or(known.registered).is_some();
        if (may_report && silence <= timings.chunk_timeout)
            || identify(context, record.address).await == Responder::Server(record.incarnation)
        {
            return Err(duplicate_server(new, record.address, record.incarnation));
        }
        if is_same {
            standing = Standing::Moved { from: record.address, silence };
        }
    }
    match identify(context, new.address).await {
        Responder::Nobody => Err(forbidden(format!(
            "{} is registering with the address {}, but the metadata leader cannot reach it there; allow UDP \
             traffic to that address, or correct `listen` in the server's configuration",
            new.name, new.address
        ))),
        Responder::Server(incarnation) if incarnation != new.incarnation => Err(forbidden(format!(
            "{} is registering with the address {}, but another chunk server responds there; correct `listen` in \
             its configuration",
            new.name, new.address
        ))),
        Responder::Server(_) | Responder::Unidentified => Ok(standing),
    }
}

/// Handles a known server that registers from a new address. Such a server may be a clone that lacks blocks. The leader
/// therefore reassigns the partitions of the server's disks. A partition stays on these disks only if too few other
/// disks are available. The disks then receive partitions as if they were empty, and the presence of every block is
/// checked.
async fn reset_partitions(context: &Context, leader: &Leader, new: &Registration) -> Result<(), ServiceError> {
    let known = cluster::chunk_server(&*context.group.view(), new.incarnation).map_err(broken)?;
    let Some(former) = known.filter(|known| known.address != new.address) else { return Ok(()) };
    leader.chunk_servers.retire(former.node);
    leader.disks_changed.notify_one();
    let disks: BTreeSet<_> = former.disks.iter().map(|(disk, _, _)| *disk).collect();
    if rebalance::are_leaving(context, leader, disks).await? {
        return Err(unavailable(format!(
            "{} has moved from {}; it can register once its partitions have been reassigned",
            new.name, former.address
        )));
    }
    Ok(())
}

/// Checks that the registration fits into a Raft log entry and into the partition table that every process receives.
fn check_size(new: &Registration) -> Result<(), ServiceError> {
    let (domain, disks) = (new.failure_domain.len(), new.disks.len());
    if domain <= FAILURE_DOMAIN_MAX_BYTES && disks <= DISKS_MAX {
        return Ok(());
    }
    Err(forbidden(format!(
        "{} is registering with {disks} disks and a failure domain name of {domain} bytes, but the limits are \
         {DISKS_MAX} disks and {FAILURE_DOMAIN_MAX_BYTES} bytes",
        new.name
    )))
}

fn check_address(address: SocketAddr, group_is_local: bool) -> Result<(), ServiceError> {
    let ip = address.ip();
    if ip.is_unspecified() || address.port() == 0 || (ip.is_loopback() && !group_is_local) {
        return Err(forbidden(format!(
            "other machines cannot reach a chunk server at {address}; set `listen` in its configuration to the \
             address of its machine"
        )));
    }
    Ok(())
}

fn unconfirmed(new: &Registration, former: SocketAddr, timeout: Duration) -> ServiceError {
    forbidden(format!(
        "{} is registering at {}, but a server with the same data directory is recorded at {former}, where it does \
         not respond. If it has moved, run `cairnctl node moved`. If this is a copy, stop it. Otherwise it will be \
         accepted once {former} has been unresponsive for {} s",
        new.name,
        new.address,
        timeout.as_secs()
    ))
}

fn duplicate_server(new: &Registration, other: SocketAddr, incarnation: Incarnation) -> ServiceError {
    let reason = match incarnation == new.incarnation {
        true => format!(
            "{} is running at {other} with the same data directory as this server at {}, so one is a copy of the \
             other. Stop one of them. To turn the copy into a separate server, give it its own certificate and name, \
             and empty data and disk directories. If you keep this server, then run `cairnctl node moved`",
            new.name, new.address
        ),
        false => name_in_use(&new.name, new.address, other),
    };
    forbidden(reason)
}

fn name_in_use(name: &str, address: SocketAddr, other: SocketAddr) -> String {
    format!(
        "another server with the name {name} is running at {other}; issue a certificate with a different name for the \
         server at {address}. If the new server is meant to replace the other server, stop that one first"
    )
}

async fn identify(context: &Context, address: SocketAddr) -> Responder {
    let message = typed!(ChunkRequest::Identify);
    match tokio::time::timeout(ANSWER_TIMEOUT, ask(&*context.transport, address, ANSWER_TIMEOUT, &message)).await {
        Ok(Ok(incarnation)) => Responder::Server(incarnation),
        Ok(Err(
            TransportError::Unreachable { .. } | TransportError::Identity { .. } | TransportError::NoAnswer { .. },
        ))
        | Err(_) => Responder::Nobody,
        Ok(Err(_)) => Responder::Unidentified,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_others_cannot_reach_is_refused() {
        let check = |address: &str, local| check_address(address.parse().unwrap(), local);
        assert!(check("127.0.0.1:7101", true).is_ok(), "a cluster on one machine");
        assert!(check("192.0.2.4:7101", true).is_ok());
        for (address, local) in
            [("127.0.0.1:7101", false), ("[::1]:7101", false), ("0.0.0.0:7101", true), ("192.0.2.4:0", false)]
        {
            let error = check(address, local).unwrap_err().to_string();
            assert!(error.contains(address) && error.contains("`listen`"), "{error}");
        }
    }
}
