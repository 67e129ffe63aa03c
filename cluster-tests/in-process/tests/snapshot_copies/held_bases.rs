//! The newest common snapshot of two directories stays held, and no other one does.

use cairn_proto::protocol::holds::HoldRequest;
use cairn_proto::typed;
use cairn_transfer::{Directory, Error, Options, Progress, Received, Route, SnapshotAdmin, choose, send_with};

use super::refusals::{Disturbed, RESULT, Setup};
use super::site::{Site, data};

/// Returns the name of the snapshot of each hold in a directory, including those of sessions.
async fn held(site: &Site, directory: &Directory) -> Vec<String> {
    let request = typed!(HoldRequest::List { directory: Some(directory.inode()), after: None });
    let holds = site.copier.snapshot_holds("list holds", request).await.expect("the holds");
    holds.into_iter().map(|hold| hold.name).collect()
}

fn route(source: &str, destination: &str) -> Route {
    Route { source: source.to_owned(), destination: destination.to_owned() }
}

/// Sends the newest snapshot between two directories, each of which is given with its address.
async fn pull(from: (&str, &Directory), to: (&str, &Directory), admin: &dyn SnapshotAdmin) -> Result<Received, Error> {
    let holds = Some(route(from.0, to.0));
    let (snapshot, hold) = choose(from.1, None).await?;
    let options = Options { holds, ..Options::default() };
    let outcome = send_with(from.1, &snapshot, to.1, admin, &options, &Progress::default()).await;
    hold.release().await;
    outcome
}

#[tokio::test(start_paused = true)]
async fn a_failure_keeps_the_base_held_and_a_refusal_holds_nothing() {
    let (Setup { site, source, .. }, there) = (Setup::new(100).await, Site::start().await);
    let (vault, full) = (there.directory("/vault").await, there.directory("/full").await);
    let (main, offsite) = (("main", &source), ("vault", &vault));
    there.write(full.inode(), "file", 0, data(0, 1)).await;
    assert!(matches!(pull(main, ("full", &full), &there).await, Err(Error::NoCommonSnapshot)));
    assert!(held(&site, &source).await.is_empty());

    pull(main, offsite, &there).await.expect("the first pull");
    for (text, moment) in [("lost", RESULT), ("named", "named")] {
        site.snapshot(&source, text).await;
        pull(main, offsite, &Disturbed::new(&there, moment, None, true)).await.expect_err("a crash");
        assert_eq!(held(&site, &source).await, ["new", text]);
        assert_eq!(held(&there, &vault).await, ["new"]);
    }
    assert!(pull(main, offsite, &there).await.expect("the next pull").was_present);
    assert_eq!([held(&site, &source).await, held(&there, &vault).await], [["named"], ["named"]]);
}

#[tokio::test(start_paused = true)]
async fn recoveries_leave_no_hold_once_the_pulls_continue() {
    let (Setup { site, source, .. }, there) = (Setup::new(100).await, Site::start().await);
    let (vault, third) = (there.directory("/vault").await, there.directory("/third").await);
    let (main, offsite) = (("main", &source), ("vault", &vault));
    pull(main, offsite, &there).await.expect("the first pull");
    pull(offsite, ("third", &third), &there).await.expect("a copy of the copy");
    site.write(source.inode(), "changed", 0, data(7, 5)).await;
    assert!(matches!(pull(offsite, main, &site).await, Err(Error::Changed)));
    let options = Options { holds: Some(route(offsite.0, main.0)), overwrites: true, ..Options::default() };
    let copy = vault.snapshot("new").await.expect("listed");
    send_with(&vault, &copy, &source, &site, &options, &Progress::default()).await.expect("the recovery");
    site.snapshot(&source, "next").await;
    pull(main, offsite, &there).await.expect("the next pull");
    assert_eq!(held(&site, &source).await, ["next"]);
    assert_eq!(held(&there, &vault).await, ["new", "next"], "the base of the third copy stays");
    pull(offsite, ("third", &third), &there).await.expect("a copy of the copy");

    let rebuilt = Site::start().await;
    let home = rebuilt.directory("/home").await;
    pull(offsite, ("rebuilt", &home), &rebuilt).await.expect("the recovery into a new cluster");
    rebuilt.snapshot(&home, "last").await;
    assert_eq!(pull(("rebuilt", &home), offsite, &there).await.expect("a pull").base.as_deref(), Some("next"));
    pull(offsite, ("third", &third), &there).await.expect("a copy of the copy");
    assert_eq!(held(&rebuilt, &home).await, ["last"]);
    assert_eq!(held(&there, &vault).await, ["last", "last"]);
}

#[tokio::test(start_paused = true)]
async fn a_destination_that_equals_its_last_snapshot_needs_no_consent_for_an_older_base() {
    let (Setup { site, source, new, old }, there) = (Setup::new(100).await, Site::start().await);
    let vault = there.directory("/vault").await;
    let options = Options { holds: Some(route("main", "vault")), ..Options::default() };
    let send = async |snapshot| send_with(&source, snapshot, &vault, &there, &options, &Progress::default()).await;
    for snapshot in [&old, &new, &old, &new] {
        send(snapshot).await.expect("send");
    }
    there.walk_live(&vault).await.assert_same(&site.walk(&source, new.id).await, "sent");
    there.write(vault.inode(), "own", 0, data(0, 1)).await;
    assert!(matches!(send(&old).await, Err(Error::Changed)));
}
