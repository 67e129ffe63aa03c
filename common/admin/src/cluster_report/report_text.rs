//! Formats the cluster report as text.

use std::fmt;

use cairn_proto::printable::Printable;
use cairn_proto::protocol::status_report::MissingPart;
use cairn_proto::protocol::weights::FULL_WEIGHT;

use crate::cluster_report::copies::CopiesView;
use crate::cluster_report::nodes::{DiskView, NodeReport};
use crate::cluster_report::report::{Report, ReserveView};
use crate::cluster_report::text::{bytes, table};
use crate::cluster_report::{losses, may_fail, stops};

impl Report {
    /// Formats only the servers, for `cairnctl node list`.
    pub fn node_list(&self) -> String {
        let mut out = String::new();
        // Writing into a String does not fail.
        let _ = self.write_nodes(&mut out);
        out
    }

    /// Writes what an upgrade has left to do or to keep.
    fn write_upgrade(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(progress) = &self.migration {
            let waits = if self.followed.is_some() { "" } else { "; it waits for a leader" };
            writeln!(f, "migration {}{waits}", Printable(progress))?;
        }
        if self.nodes.iter().any(|node| node.checkpoint.is_some()) {
            writeln!(
                f,
                "rollback  the metadata of the earlier release is kept (docs/operations/upgrade.md, \"Roll back\")"
            )?;
            for node in self.nodes.iter().filter(|node| node.role == "metadata") {
                let absent = if node.checkpoint_known { "no checkpoint" } else { "unknown" };
                let kept = node.checkpoint.map_or_else(|| absent.to_owned(), |checkpoint| checkpoint.to_string());
                writeln!(f, "          {}: {kept}", Printable(&node.name))?;
            }
        }
        self.refused_peers.iter().flatten().try_for_each(|peer| writeln!(f, "refused   {peer}"))
    }

    fn write_nodes(&self, f: &mut dyn fmt::Write) -> fmt::Result {
        let cells =
            |node: &NodeReport| [node.name.clone(), node.role.into(), node.state.into(), node.address.to_string()];
        for (node, line) in self.nodes.iter().zip(table(self.nodes.iter().map(cells), &[])) {
            write!(f, "  {line}")?;
            let mut refused = self.refused.iter().flatten().filter(|_| node.role == "chunk" && node.is_down());
            if let Some(server) = refused.find(|server| server.name == node.name) {
                write!(f, "  runs at {}, but is refused", server.address)?;
            }
            if let Some(pid) = node.pid {
                write!(f, "  pid {pid}")?;
            }
            if let Some(lag) = node.lag_entries {
                write!(f, "  {lag} entries behind")?;
            }
            if let Some(stall) = node.progress.stall() {
                write!(f, "  {}", Printable(&stall))?;
            }
            if let Some(skew) = node.clock_skew_ms {
                write!(f, "  clock {skew:+} ms")?;
            }
            if let Some((free, capacity)) = node.data_free_bytes.zip(node.data_capacity_bytes) {
                write!(f, "  {} of {} free", bytes(free), bytes(capacity))?;
            }
            let working = || node.disks.iter().filter(|disk| disk.failure.is_none());
            if working().next().is_some() {
                let sum = |of: fn(&DiskView) -> u64| working().map(of).sum::<u64>();
                let (free, capacity) = (sum(|d| d.free_bytes), sum(|d| d.capacity_bytes));
                write!(f, "  {} of {} free, {} blocks", bytes(free), bytes(capacity), sum(|d| d.blocks))?;
                match sum(|d| d.damaged_blocks) {
                    0 => {}
                    damaged => write!(f, ", {damaged} damaged")?,
                }
                if node.is_down() {
                    write!(f, " at its last report")?;
                }
            }
            if let Some(drain) = &node.drain {
                write!(f, "  {drain}")?;
            } else if let Some(percent) = node.weight_percent.filter(|percent| *percent < FULL_WEIGHT) {
                write!(f, "  weight {percent}%")?;
            }
            writeln!(f)?;
            for (disk, failure) in node.disks.iter().filter_map(|d| Some((d.disk, d.failure.as_ref()?))) {
                writeln!(f, "    disk {disk} failed: {}", Printable(failure))?;
            }
            for disk in node.full_disks() {
                writeln!(f, "    disk {} is full", disk.disk)?;
            }
            for (disk, drain) in node.disks.iter().filter_map(|d| Some((d.disk, d.drain.as_ref()?))) {
                writeln!(f, "    disk {disk}: {drain}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "?".to_owned());
        let number = |value: Option<u64>| value.map_or_else(|| "?".to_owned(), |value| value.to_string());
        let is_unknown =
            |copies: &CopiesView| !copies.counted && copies.blocks_by_copies.iter().all(|blocks| *blocks == 0);
        writeln!(f, "cluster   {}", text(&self.cluster))?;
        let leader = self.leader.clone().unwrap_or_else(|| "none".to_owned());
        writeln!(
            f,
            "leader    {leader}, term {}, entry {}, feature level {}",
            number(self.term),
            number(self.applied_index),
            number(self.feature_level.map(u64::from))
        )?;
        writeln!(
            f,
            "data      {} replicas, {} blocks under-replicated, table {}, {} partitions moving",
            number(self.replicas.map(u64::from)),
            number(self.under_replicated.filter(|_| !self.copies.as_ref().is_some_and(is_unknown))),
            number(self.table_epoch),
            number(self.moving_partitions)
        )?;
        if let Some(copies) = &self.copies {
            write!(f, "{copies}")?;
        }
        if let Some(data) = &self.stored_data {
            may_fail::write(f, &self.voters(), data)?;
        }
        if let Some(account) = &self.account {
            writeln!(f, "{}", account.line())?;
        }
        if let Some(space) = &self.space {
            write!(f, "{space}")?;
        }
        if let Some(snapshots) = &self.snapshots {
            write!(f, "{snapshots}")?;
        }
        if let Some(health) = &self.snapshot_health {
            write!(f, "{health}")?;
        }
        if let Some(trash) = &self.trash {
            write!(f, "{trash}")?;
        }
        if let Some(quotas) = &self.quotas {
            write!(f, "{quotas}")?;
        }
        if let Some(gateways) = &self.s3 {
            write!(f, "{gateways}")?;
        }
        if let Some(reserve) = &self.write_reserve {
            reserve.write(f)?;
        }
        write!(f, "{}", self.programs)?;
        self.write_upgrade(f)?;
        writeln!(f, "servers")?;
        self.write_nodes(f)?;
        if let Some(mounts) = &self.mounts {
            writeln!(f, "mounts{}", if mounts.is_empty() { "    none" } else { "" })?;
            for mount in mounts {
                let pid = mount.pid.map_or_else(String::new, |pid| format!("  pid {pid}"));
                writeln!(f, "  {}  {:8}  {}{pid}", mount.name, mount.state, Printable(&mount.path.to_string_lossy()))?;
            }
        }
        if let Some(gateway) = &self.gateway {
            let pid = gateway.pid.map_or_else(String::new, |pid| format!("  pid {pid}"));
            writeln!(f, "gateway\n  {}  {:8}  {}{pid}", gateway.name, gateway.state, gateway.endpoint)?;
        }
        let none = if self.leader.is_some() { "  none" } else { "  ?" };
        writeln!(f, "sessions{}", if self.sessions.is_empty() { none } else { "" })?;
        for session in &self.sessions {
            write!(f, "  {}  {}, {} files open", session.session, Printable(&session.client), session.open_files)?;
            match session.silent_ms {
                Some(silent) => writeln!(f, ", last contact {:.1}s ago", silent as f64 / 1000.0)?,
                None => writeln!(f, ", no contact since the leader changed")?,
            }
        }
        stops::write(f, self.stopped.as_deref().unwrap_or_default())?;
        losses::write(f, self.losses.as_deref().unwrap_or_default())?;
        for MissingPart { name, reason } in &self.unknown {
            writeln!(f, "unknown   {}: {}", Printable(name), Printable(reason))?;
        }
        match &self.problem {
            Some(problem) => writeln!(f, "problem   {}", Printable(problem)),
            None => Ok(()),
        }
    }
}

impl ReserveView {
    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let budget = self.budget_bytes.map_or_else(|| "?".to_owned(), bytes);
        writeln!(f, "reserve   {} of {budget} reserved by clients", bytes(self.granted_bytes))
    }
}
