//! A metadata server loses its disks while a second one lags and the third is about to fail. The administrator formats
//! it with its original command. Acknowledged data now exists only on the third server, so the empty server and the
//! lagging one must not form a quorum. Finally the wiped server is replaced under a new node ID.

use cairn_proto::ids::Incarnation;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, MetadataMember};
use rand::RngExt;

use crate::run::{Over, Run, SECOND};

/// The group must be complete again within this time.
const REPLACE_BOUND: u64 = 90 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let members = run.world.layout.metadata;
    let pause = run.dice.random_range(3 * SECOND..8 * SECOND);
    run.pass(pause)?;
    let wiped = run.dice.random_range(0..members);
    let lags = (wiped + run.dice.random_range(1..members)) % members;
    let whole = (0..members).find(|node| *node != wiped && *node != lags).unwrap_or_default();
    run.world.switch_off(lags, false);
    let pause = run.dice.random_range(2 * SECOND..6 * SECOND);
    run.pass(pause)?;
    run.world.switch_off(wiped, true);
    run.world.switch_off(whole, false);
    run.world.metadata[wiped].format(None);
    run.world.switch_on(wiped);
    run.world.switch_on(lags);
    let pause = run.dice.random_range(3 * SECOND..8 * SECOND);
    run.pass(pause)?;
    run.world.switch_on(whole);
    replace(run, wiped)
}

/// Replaces the server correctly, as `cairnctl node replace` does.
fn replace(run: &mut Run, node: usize) -> Result<(), Over> {
    run.world.switch_off(node, false);
    let lost = run.world.metadata[node].member().clone();
    let mut number = None;
    run.wait("a new number for a metadata server", REPLACE_BOUND, |run| {
        if let Some(AdminReply::NodeId(given)) = run.ask(&AdminRequest::AllocateMetadataNode)? {
            number = Some(given);
        }
        Ok(number.is_some())
    })?;
    let Some(number) = number else { return Ok(()) };
    let new = MetadataMember { node: number, incarnation: Incarnation(lost.incarnation.0 + 1000), ..lost.clone() };
    run.world.metadata[node].format(Some(new.clone()));
    run.world.switch_on(node);
    let message = AdminRequest::ReplaceMetadata { lost: lost.node, new };
    run.wait("the replacement of a metadata server", REPLACE_BOUND, |run| {
        let answer = run.ask(&message)?;
        if answer.is_none() {
            run.pass(SECOND / 4)?;
        }
        Ok(answer == Some(AdminReply::Done))
    })
}
