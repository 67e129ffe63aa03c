//! The servers of a stopped group start at other addresses.

use std::net::SocketAddr;

use cairn_meta::raft::recovery;
use cairn_proto::protocol::admin::MetadataMember;

use crate::addresses::own_address;
use crate::raft_support::{Cluster, has, propose, within};
use crate::slow_machine::timings;

/// Returns a group that has made one change, and has stopped.
async fn stopped(count: usize) -> Cluster {
    let mut cluster = Cluster::start(count as u64, timings()).await;
    let leader = cluster.leader().await;
    propose(cluster.group(leader), "before").await.unwrap();
    cluster.assert_equal(leader).await;
    for index in 0..count {
        cluster.stop(index).await;
    }
    cluster
}

fn configure(cluster: &mut Cluster, addresses: impl IntoIterator<Item = SocketAddr>) {
    cluster.members.iter_mut().zip(addresses).for_each(|(member, address)| member.address = address);
}

/// Waits until all running servers have their addresses in all records, and checks that the group works.
async fn assert_recorded(cluster: &Cluster) {
    let is_recorded = |at: usize, of: usize| {
        cluster.group(at).status().members.iter().any(|known| known.member == cluster.members[of])
    };
    let all = || cluster.running().all(|at| cluster.running().all(|of| is_recorded(at, of)));
    within("the new addresses to be recorded", || all().then_some(())).await;
    let leader = cluster.leader().await;
    propose(cluster.group(leader), "after").await.unwrap();
    cluster.assert_equal(leader).await;
    assert!(has(&*cluster.group(leader).view(), "before"));
}

/// Moves a group of three. `plan` has the index of the server whose address each one gets, or `None` for a new address.
/// The last server stays off until the others work.
async fn move_group(plan: [Option<usize>; 3]) {
    let mut cluster = stopped(3).await;
    let addresses = plan.map(|from| from.map_or_else(own_address, |from| cluster.members[from].address));
    configure(&mut cluster, addresses);
    for starting in [0..2, 2..3] {
        for index in starting {
            cluster.restart(index, cluster.data(index)).await;
        }
        assert_recorded(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_moves_to_new_addresses_while_one_server_is_off() {
    move_group([None; 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_take_over_the_addresses_of_each_other() {
    let plans = [[Some(1), Some(0), Some(2)], [Some(2), Some(1), Some(0)], [None, None, Some(0)]];
    futures::future::join_all(plans.map(move_group)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_server_moves() {
    let mut cluster = stopped(1).await;
    configure(&mut cluster, [own_address()]);
    cluster.restart(0, cluster.data(0)).await;
    assert_recorded(&cluster).await;
}

/// The configuration of a server that has joined with a token lists only the earlier servers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_is_enough_that_one_of_two_servers_knows_the_other() {
    let mut cluster = stopped(2).await;
    configure(&mut cluster, [own_address(), own_address()]);
    let second = cluster.members.pop().unwrap();
    cluster.restart(0, cluster.data(0)).await;
    cluster.members.push(second);
    cluster.restart(1, cluster.data(1)).await;
    let reaches_both = || cluster.group(0).addresses().contains(&cluster.members[1].address).then_some(());
    within("the first server to find the second", reaches_both).await;
    assert_recorded(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_is_not_used_while_the_original_responds() {
    let mut cluster = Cluster::start(3, timings()).await;
    let (original, copied) = (cluster.members[0].clone(), cluster.crash(0).await);
    cluster.restart(0, cluster.data(0)).await;
    // The second server's configuration lists the copy instead of the original.
    let member = MetadataMember { address: own_address(), ..original.clone() };
    cluster.members[0] = member.clone();
    let copy = cluster.start_node(member, copied, Vec::new()).await;
    for index in [1, 2] {
        cluster.stop(index).await;
    }
    cluster.restart(1, cluster.data(1)).await;
    cluster.members[0] = original.clone();
    // The search is over once the third server has been found, and its new address has been recorded.
    cluster.members[2].address = own_address();
    cluster.restart(2, cluster.data(2)).await;
    propose(cluster.group(cluster.leader().await), "before").await.unwrap();
    assert_recorded(&cluster).await;
    assert!(cluster.running().all(|index| cluster.group(index).addresses().contains(&original.address)));
    assert!(!has(&*copy.group.view(), "after"));
    copy.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_members_give_way_to_a_recovered_group_at_new_addresses_too() {
    let mut cluster = stopped(3).await;
    configure(&mut cluster, [(); 3].map(|()| own_address()));
    recovery::recover_alone(&cluster.data(0), cluster.members[0].clone()).await.unwrap();
    for index in 0..3 {
        cluster.restart(index, cluster.data(index)).await;
    }
    for former in [1, 2] {
        let reason = within("a former server to give way", || cluster.group(former).failure().borrow().clone()).await;
        assert!(reason.contains("superseded"), "{reason}");
    }
}
