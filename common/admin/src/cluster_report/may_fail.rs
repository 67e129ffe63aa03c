//! Reports how many failures the whole cluster tolerates, as text and as JSON. The JSON field names are a stable
//! interface: fields may be added but never renamed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use crate::cluster_report::report::{NodeReport, Report};
use crate::cluster_report::text::counted;

/// The further failures that leave a majority of the metadata servers working, and all data readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct MayFail {
    /// How many servers of either kind may fail, or null if that is not known at the moment.
    pub servers: Option<u8>,
    /// The same for failure domains.
    pub domains: Option<u8>,
    /// How many metadata servers may fail.
    pub metadata_servers: u8,
    /// How many chunk servers may fail, or null if that is not known at the moment.
    pub chunk_servers: Option<u8>,
}

impl MayFail {
    /// Returns `None` if the leader has not reported what the stored data tolerates.
    pub(super) fn of(report: &Report) -> Option<Self> {
        let data = report.stored_data.as_ref()?;
        let working = || voters(report).filter(|node| node.state == "up");
        let spare = working().count().saturating_sub(voters(report).count() / 2 + 1);
        let mut sizes = Vec::from_iter(by_domain(report, working()).values().map(Vec::len));
        sizes.sort_unstable_by(|a, b| b.cmp(a));
        let domains = (1..=sizes.len()).take_while(|failed| sizes[..*failed].iter().sum::<usize>() <= spare).count();
        // Nothing is less than zero, so that figure holds even if the other one is unknown.
        let least = |own: usize, of_data: Option<u8>| of_data.or((own == 0).then_some(0)).map(|it| it.min(own as u8));
        Some(Self {
            servers: least(spare, data.tolerated_servers),
            domains: least(domains, data.tolerated_domains),
            metadata_servers: spare as u8,
            chunk_servers: data.tolerated_servers,
        })
    }
}

/// Writes the line of `cairnctl status`.
pub(super) fn write(f: &mut fmt::Formatter<'_>, report: &Report) -> fmt::Result {
    let Some((all, data)) = MayFail::of(report).zip(report.stored_data.as_ref()) else { return Ok(()) };
    let Some((servers, domains)) = all.servers.zip(all.domains) else { return writeln!(f, "may fail  {data}") };
    writeln!(
        f,
        "may fail  {}, or {} (metadata servers: {}, chunk servers: {})",
        counted(servers.into(), "server"),
        counted(domains.into(), "failure domain"),
        all.metadata_servers,
        all.chunk_servers.map_or_else(|| "?".to_owned(), |servers| servers.to_string())
    )
}

/// Returns the metadata servers that vote.
pub(super) fn voters(report: &Report) -> impl Iterator<Item = &NodeReport> {
    report.nodes.iter().filter(|node| node.role == "metadata" && node.state != "learner" && !node.is_former_member)
}

/// Groups the names of metadata servers by failure domain. A metadata server has no such setting, and takes that of the
/// chunk servers at its IP address. If they do not have exactly one, the address is the domain, except in a local
/// cluster, whose servers stand for separate machines.
pub(super) fn by_domain<'r>(
    report: &Report,
    servers: impl Iterator<Item = &'r NodeReport>,
) -> BTreeMap<String, Vec<String>> {
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for server in servers {
        let ip = server.address.ip();
        let beside = report.nodes.iter().filter(|node| node.address.ip() == ip);
        let domains = BTreeSet::from_iter(beside.filter_map(|node| node.failure_domain.as_ref()));
        let domain = match domains.first() {
            Some(only) if domains.len() == 1 => (*only).clone(),
            _ if ip.is_loopback() => server.name.clone(),
            _ => ip.to_string(),
        };
        groups.entry(domain).or_default().push(server.name.clone());
    }
    groups
}
