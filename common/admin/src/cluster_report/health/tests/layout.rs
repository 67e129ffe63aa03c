//! What small clusters tolerate, and the notices about them.

use super::*;

/// Returns a machine with both servers for each letter, which names its failure domain. The data tolerates 2 failures.
fn machines(domains: &str) -> Report {
    let mut nodes = Vec::new();
    for (number, domain) in (1..).zip(domains.chars()) {
        let address = SocketAddr::from(([192, 0, 2, number], 7000));
        let [meta, chunk] = ["metadata", "chunk"]
            .map(|role| NodeReport { address, ..node(&format!("{role}{number}"), role, number.into()) });
        nodes.extend([meta, NodeReport { failure_domain: Some(domain.into()), ..chunk }]);
    }
    Report { nodes, stored_data: stored(|data| data.pools[0].tolerated = Some((2, 2))), ..well() }
}

fn tolerated(report: &Report) -> Option<(u8, u8)> {
    report.may_fail().and_then(|all| all.servers.zip(all.domains))
}

fn notices(report: &Report) -> Vec<&'static str> {
    let health = assess(report);
    assert_eq!(health.state, "ok");
    health.findings.iter().map(|finding| finding.id).collect()
}

#[test]
fn what_may_fail_is_the_smaller_figure_of_both_kinds_of_server() {
    for (domains, expected, notice) in [
        ("a", (0, 0), None),
        ("ab", (0, 0), Some("even-metadata-servers")),
        ("abc", (1, 1), None),
        ("aab", (1, 0), Some("metadata-in-one-domain")),
        ("aaa", (1, 0), None),
        ("abcd", (1, 1), Some("even-metadata-servers")),
        ("aabbc", (2, 1), None),
        ("abcdefg", (2, 2), None),
    ] {
        let report = machines(domains);
        assert_eq!((tolerated(&report), notices(&report)), (Some(expected), Vec::from_iter(notice)), "{domains}");
    }
    let json: serde_json::Value = serde_json::from_str(&json_text(&Assessed::of(&machines("ab")))).unwrap();
    assert_eq!([&json["may_fail"]["servers"], &json["stored_data"]["tolerated_servers"]], [0, 2]);
}

#[test]
fn only_working_voters_are_spare() {
    for state in ["down", "stalled", "learner"] {
        let mut report = machines("abc");
        report.nodes[0].state = state;
        assert_eq!(tolerated(&report), Some((0, 0)), "{state}");
    }
}

#[test]
fn unknown_data_hides_every_figure_but_zero() {
    let unknown = |domains| Report { stored_data: stored(|data| data.have_reported = false), ..machines(domains) };
    assert_eq!([tolerated(&unknown("ab")), tolerated(&unknown("abc"))], [Some((0, 0)), None]);
}

#[test]
fn one_replica_is_mentioned_once_three_servers_could_hold_more() {
    let single = |chunk_servers: usize| {
        let mut report = Report { replicas: Some(1), ..well() };
        report.nodes.truncate(3 + chunk_servers);
        report
    };
    assert_eq!([notices(&single(2)), notices(&single(3))], [vec![], vec!["one-replica"]]);
    assert!(assess(&single(3)).to_string().contains("`cairnctl replicas set --wait / 3`"));
    for (replicas, has_class, expected) in
        [(1, false, vec!["one-replica-retained"]), (1, true, vec![]), (2, false, vec![])]
    {
        let stored_data = stored(|data| {
            (data.pools[0].pool, data.pools[0].has_class) = (PoolId::with_replicas(replicas), has_class);
        });
        assert_eq!(notices(&Report { stored_data, replicas: Some(3), ..well() }), expected);
    }
}
