//! When a chunk server is down, the leader waits for some time before it re-replicates that server's data. This module
//! reports the remaining time, and lets an administrator end the wait.
//!
//! Ending the wait early has the same effect on placement as letting the wait expire. Nothing is deleted. If the server
//! returns, it keeps each replica until the block's new owners have the block. It also supplies the blocks that no
//! other server has. The leader also waits before it lets a server register from another address. This module does not
//! shorten that second wait.

use std::time::Duration;

use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::repair::{AbsentServer, RepairOutlook};

use super::chunk_server_registry::Server;
use super::pool_use::{PoolUse, servers_for_repair};
use crate::errors::{invalid, unavailable};
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::leader::options::ServiceTimings;

/// Returns a report on the chunk servers that are down and on how long repair still waits for them.
pub(crate) async fn outlook(context: &Context, leader: &Leader) -> Result<RepairOutlook, ServiceError> {
    let pools = PoolUse::now(context).await?;
    let (table, now) = (context.partition_table()?, context.clock.monotonic());
    let (servers, timings) = (leader.chunk_servers.servers(), &context.options.timings);
    let mut outlook = outlook_of(&servers, &table, &pools, timings, now);
    // Absent servers are replaced even if a code then lacks servers, because that repairs everything else. The shortage
    // therefore counts only when no replacement is scheduled.
    if outlook.absent.iter().all(|server| server.wait_s == 0) {
        let widest = pools.of_table(&table).filter_map(|pool| pool.code()).map(|code| code.width()).max().unwrap_or(0);
        let for_shards = u32::from(widest).saturating_sub(working_disks(&servers, timings, now).len() as u32);
        outlook.missing_servers = outlook.missing_servers.max(for_shards);
    }
    Ok(outlook)
}

/// Works like [`outlook`], but ignores the servers that only a code lacks.
pub(crate) async fn outlook_of_replicas(context: &Context, leader: &Leader) -> Result<RepairOutlook, ServiceError> {
    let (table, pools) = (context.partition_table()?, PoolUse::now(context).await?);
    let (servers, now) = (leader.chunk_servers.servers(), context.clock.monotonic());
    Ok(outlook_of(&servers, &table, &pools, &context.options.timings, now))
}

/// Ends the wait before re-replication for the servers in `names`, or for all servers that are down if `names` is
/// empty. Returns the names of the affected servers that own partitions. A rejected request changes nothing.
pub(crate) async fn start(context: &Context, leader: &Leader, names: &[String]) -> Result<Vec<String>, ServiceError> {
    leader.second_group.check()?;
    let pools = PoolUse::now(context).await?;
    let (table, timings, now) = (context.partition_table()?, &context.options.timings, context.clock.monotonic());
    if leader.chunk_servers.is_learning(timings.chunk_timeout, |disk| table.disks.contains_key(&disk), now) {
        return Err(unavailable("not all chunk servers have reported to this leader yet; try again in a few seconds"));
    }
    let servers = leader.chunk_servers.servers();
    let mut chosen = choose(&servers, names, &table, &pools, timings, now).map_err(invalid)?;
    chosen.retain(|server| leader.chunk_servers.declare_lost(server.record.node, timings.chunk_timeout, now));
    leader.disks_changed.notify_one();
    chosen.sort_by(|a, b| a.record.name.cmp(&b.record.name));
    Ok(chosen.into_iter().map(|server| server.record.name.clone()).collect())
}

fn is_absent(server: &Server, table: &PartitionTable, timings: &ServiceTimings, now: Duration) -> bool {
    server.silence(now) > timings.chunk_timeout && server.working().any(|(disk, _)| table.disks.contains_key(&disk))
}

/// Returns the number of working disks of each running server that has any.
fn working_disks(servers: &[Server], timings: &ServiceTimings, now: Duration) -> Vec<u32> {
    let up = servers.iter().filter(|server| server.silence(now) <= timings.chunk_timeout);
    up.map(|server| server.working().count() as u32).filter(|disks| *disks > 0).collect()
}

pub(super) fn outlook_of(
    servers: &[Server],
    table: &PartitionTable,
    pools: &PoolUse,
    timings: &ServiceTimings,
    now: Duration,
) -> RepairOutlook {
    let absent = servers.iter().filter(|server| is_absent(server, table, timings, now)).map(|server| {
        let left = server.wait_left(timings.chunk_lost, now);
        AbsentServer { name: server.record.name.clone(), wait_s: left.map_or(0, |left| left.as_secs().max(1)) }
    });
    let absent: Vec<AbsentServer> = absent.collect();
    let disks = working_disks(servers, timings, now);
    let needed_servers = if absent.is_empty() { 0 } else { u32::from(servers_for_repair(pools.root, table)) };
    let most_replicas = pools.of_table(table).map(|pool| table.replicas_of(pool)).max().unwrap_or(table.replicas);
    RepairOutlook {
        absent,
        missing_servers: needed_servers.saturating_sub(disks.len() as u32),
        missing_disks: u32::from(most_replicas).saturating_sub(disks.iter().sum()),
    }
}

/// Returns the servers whose wait should end, or the reason why the request is rejected.
pub(super) fn choose<'s>(
    servers: &'s [Server],
    names: &[String],
    table: &PartitionTable,
    pools: &PoolUse,
    timings: &ServiceTimings,
    now: Duration,
) -> Result<Vec<&'s Server>, String> {
    for name in names {
        let Some(server) = servers.iter().find(|server| server.record.name == *name) else {
            let known: Vec<&str> = servers.iter().map(|server| server.record.name.as_str()).collect();
            return Err(format!("there is no chunk server {name}; the chunk servers are: {}", known.join(", ")));
        };
        if server.silence(now) <= timings.chunk_timeout {
            return Err(format!("{name} is up; to move its data to other servers, run `cairnctl node drain {name}`"));
        }
    }
    let is_named = |server: &Server| names.is_empty() || names.contains(&server.record.name);
    let chosen: Vec<&Server> =
        servers.iter().filter(|server| is_named(server) && is_absent(server, table, timings, now)).collect();
    let missing = outlook_of(servers, table, pools, timings, now).missing_servers;
    if missing > 0 && !chosen.is_empty() {
        return Err(format!(
            "too few chunk servers are up for {} replicas; start {missing} more, or add that many with `cairnctl join`",
            servers_for_repair(pools.root, table)
        ));
    }
    Ok(chosen)
}
