//! A server that is running but refused is not called down, and its data is not given up.

use super::*;
use crate::cluster_report::refused_servers::RefusedView;

pub(super) fn refuse(report: &mut Report, name: &str, has_moved: bool) {
    let (address, moved_from) = (([192, 0, 2, 9], 7101).into(), has_moved.then_some(report.nodes[0].address));
    let refused = RefusedView { name: name.into(), address, moved_from, reason: "allow UDP".into() };
    report.refused.get_or_insert_default().push(refused);
}

#[test]
fn after_a_move_the_only_advice_is_to_confirm_it() {
    let mut report = Report { copies: Some(copies(&[7, 0, 0])), ..well() };
    report.availability.as_mut().unwrap().unwritable_partitions = 64;
    report.nodes[3..].iter_mut().for_each(|node| node.state = "down");
    let before = assess(&report).to_string();
    ["chunk1", "chunk2", "chunk3"].iter().for_each(|name| refuse(&mut report, name, true));
    let after = assess(&report).to_string();
    for advice in ["delete them", "systemctl start", "are down"] {
        assert!(before.contains(advice) && !after.contains(advice), "{advice}: {before}{after}");
    }
    assert!(after.contains("`cairnctl node moved`") && after.contains("192.0.2.9:7101 instead of 127."), "{after}");
    assert_eq!(report.node_list().matches("runs at 192.0.2.9:7101, but is refused").count(), 3);
}

#[test]
fn a_refusal_degrades_the_cluster_only_if_it_lacks_the_server() {
    assert_eq!(found(|report| refuse(report, "chunk2", false)), ("ok", vec!["chunk-server-refused"]));
    let missed = found(|report| {
        (report.nodes[3].state, report.nodes[4].state) = ("down", "down");
        refuse(report, "chunk2", false);
    });
    assert_eq!(missed, ("degraded", vec!["chunk-server-down", "chunk-server-refused"]));
}
