//! Reports how many failures the whole cluster tolerates, as text and as JSON. The JSON field names are a stable
//! interface: fields may be added but never renamed.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::cluster_report::stored_data::StoredDataView;
use crate::cluster_report::text::counted;

/// A metadata server that votes.
pub(super) struct Voter {
    pub(super) name: String,
    pub(super) works: bool,
    pub(super) domain: String,
}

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
    pub(super) fn of(voters: &[Voter], data: &StoredDataView) -> Self {
        let working = || voters.iter().filter(|voter| voter.works);
        let spare = working().count().saturating_sub(voters.len() / 2 + 1);
        let mut sizes = Vec::from_iter(by_domain(working()).values().map(Vec::len));
        sizes.sort_unstable_by(|a, b| b.cmp(a));
        let domains = (1..=sizes.len()).take_while(|failed| sizes[..*failed].iter().sum::<usize>() <= spare).count();
        // Nothing is less than zero, so that figure holds even if the other one is unknown.
        let least = |own: usize, of_data: Option<u8>| of_data.or((own == 0).then_some(0)).map(|it| it.min(own as u8));
        Self {
            servers: least(spare, data.tolerated_servers),
            domains: least(domains, data.tolerated_domains),
            metadata_servers: spare as u8,
            chunk_servers: data.tolerated_servers,
        }
    }
}

/// Writes the line of `cairnctl status`.
pub(super) fn write(f: &mut fmt::Formatter<'_>, voters: &[Voter], data: &StoredDataView) -> fmt::Result {
    let all = MayFail::of(voters, data);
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

/// Groups the names of the voters by failure domain.
pub(super) fn by_domain<'v>(voters: impl Iterator<Item = &'v Voter>) -> BTreeMap<String, Vec<String>> {
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    voters.for_each(|voter| groups.entry(voter.domain.clone()).or_default().push(voter.name.clone()));
    groups
}
