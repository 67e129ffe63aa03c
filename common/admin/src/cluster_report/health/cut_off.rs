//! The health check of clients that cannot reach running chunk servers.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Finding, Severity};
use crate::cluster_report::cut_off::{CutOffView, UnreachableView};
use crate::cluster_report::report::Report;
use crate::cluster_report::text::some_of;

/// Reports all such clients as one finding.
pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    let Some(clients) = report.cut_off.as_ref().filter(|clients| !clients.is_empty()) else { return };
    let mut by_servers = BTreeMap::<String, Vec<String>>::new();
    for client in clients {
        let named = |server: &UnreachableView| format!("{} at {}", server.name, server.address);
        let servers = some_of(&Vec::from_iter(client.servers.iter().map(named)));
        by_servers.entry(servers).or_default().push(client.client.clone());
    }
    let clause = |(servers, clients): (String, Vec<String>)| format!("{} cannot reach {servers}", some_of(&clients));
    let clauses = Vec::from_iter(by_servers.into_iter().map(clause));
    // A write needs a majority of the replicas.
    let spare = usize::from(report.replicas.unwrap_or(1).saturating_sub(1) / 2);
    let (severity, effect) = match clients.iter().any(|client| client.servers.len() > spare) {
        true => (Severity::Affected, "reads and writes there can block or fail"),
        false => (Severity::Degraded, "reads and writes there are slower, and new blocks need repair"),
    };
    let text = format!("running chunk servers are unreachable for a client, so {effect}: {}.", some_of(&clauses));
    let servers = || clients.iter().flat_map(|client| &client.servers);
    let ports = BTreeSet::from_iter(servers().map(|server| server.address.port()));
    let action = format!(
        "check the firewalls and routes between these machines: UDP port {} must pass in both directions",
        some_of(&Vec::from_iter(ports.iter().map(u16::to_string)))
    );
    let names = BTreeSet::from_iter(servers().map(|server| server.name.clone()));
    let subjects = clients.iter().map(|client: &CutOffView| client.client.clone()).chain(names).collect();
    findings.push(Finding::new("client-cut-off", severity, subjects, text, action));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_affected_once_it_may_lack_a_write_quorum() {
        let finding = |servers: u8| {
            let server = |n| UnreachableView { name: format!("h{n}-chunk"), address: ([192, 0, 2, n], 7101).into() };
            let client =
                CutOffView { session: 1, client: "far:/mnt".into(), servers: (1..=servers).map(server).collect() };
            let mut findings = Vec::new();
            add(&Report { replicas: Some(3), cut_off: Some(vec![client]), ..Report::default() }, &mut findings);
            findings.remove(0)
        };
        assert_eq!([1, 2].map(|servers| finding(servers).severity), [Severity::Degraded, Severity::Affected]);
        let Finding { text, action, subjects, .. } = finding(1);
        assert!(
            text.ends_with("far:/mnt cannot reach h1-chunk at 192.0.2.1:7101.") && action.contains("UDP port 7101")
        );
        assert_eq!(subjects, ["far:/mnt", "h1-chunk"]);
    }
}
