//! A large block crosses the client's link once. A first owner that fails costs one delay and no replica.

use cairn_proto::tunables::tunables;
use futures::StreamExt;

use super::*;

const MIB: usize = 1 << 20;

/// What a series of puts has cost.
struct Cost {
    /// The bytes that the servers have received from the client, in blocks.
    copies: usize,
    /// The number of puts that took a second or longer.
    delays: usize,
    /// The disks that have not confirmed a block, once for each block.
    missed: Vec<DiskId>,
}

/// Stores 24 blocks one after another, and checks that each is on every disk that confirmed it.
async fn write(servers: &Arc<Servers>, client: &ChunkClient) -> Cost {
    let (length, mut delays, mut missed) = (200_000, 0, Vec::new());
    for seed in 0..24 {
        let ((id, bytes), begun) = (block(length, seed), Instant::now());
        let placed = store(client, id, bytes).await.unwrap();
        assert!(begun.elapsed() < Duration::from_millis(1500), "{:?}", begun.elapsed());
        delays += usize::from(begun.elapsed() >= Duration::from_secs(1));
        let is_honest = |port: &u16| servers.moods.lock().get(port) != Some(&Mood::Forgetful);
        for port in (1..=3).filter(is_honest).filter(|port| !placed.missed.contains(&DiskId(u32::from(*port)))) {
            assert!(servers.blocks.lock().contains_key(&(port, id)), "block {seed} is not on disk {port}");
        }
        missed.extend(placed.missed);
    }
    Cost { copies: *servers.received.lock() / length, delays, missed }
}

/// Returns a client that waits for a server for longer than for a first owner.
fn client(servers: &Arc<Servers>) -> ChunkClient {
    ChunkClient::new(servers.transport.clone(), servers.clone(), uncompressed())
}

fn uncompressed() -> ChunkClientSettings {
    ChunkClientSettings { compresses: false, ..ChunkClientSettings::default() }
}

async fn write_with(moods: &[(u16, Mood)]) -> Cost {
    let servers = Servers::new();
    moods.iter().for_each(|(port, mood)| servers.mood(*port, *mood));
    write(&servers, &client(&servers)).await
}

/// Returns the ports to which blocks were staged.
fn first_owners(servers: &Servers) -> Vec<u16> {
    let sent = servers.transport.sent().into_iter();
    let staged = sent.filter(|sent| matches!(fake::message(&sent.call), ChunkRequest::Stage { .. }));
    staged.map(|sent| sent.address.port()).collect()
}

/// Stores blocks of 4 MiB with eight uploads at once, as a mount does. Returns how long that took.
async fn stream(client: &ChunkClient, count: u8) -> Duration {
    stream_with(client, count, 8).await
}

async fn stream_with(client: &ChunkClient, count: u8, at_once: usize) -> Duration {
    let begun = Instant::now();
    let uploads = futures::stream::iter(0..count).map(|seed| {
        let bytes = Bytes::from(vec![seed; 4 * MIB]);
        missed(client, BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&bytes) }, bytes)
    });
    let results: Vec<_> = uploads.buffer_unordered(at_once).collect().await;
    assert!(results.iter().all(|missed| *missed == Ok(Vec::new())), "{results:?}");
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn only_a_block_above_the_threshold_is_sent_once() {
    for (length, copies) in [(tunables().forwarded_above_bytes, 3), (tunables().forwarded_above_bytes + 1, 1)] {
        let ((servers, client), (id, bytes)) = (Servers::with_client(), block(length, 1));
        assert_eq!(missed(&client, id, bytes).await, Ok(vec![]));
        assert_eq!((*servers.received.lock(), servers.blocks.lock().len()), (copies * length, 3));
    }
}

#[tokio::test(start_paused = true)]
async fn every_owner_is_the_first_owner_of_some_blocks() {
    let servers = Servers::new();
    let cost = write(&servers, &client(&servers)).await;
    assert_eq!((cost.copies, cost.delays, cost.missed), (24, 0, vec![]));
    let first = first_owners(&servers);
    assert!((1..=3).all(|port| first.contains(&port)), "{first:?}");
}

#[tokio::test(start_paused = true)]
async fn a_dead_owner_costs_no_delay_and_no_bytes() {
    let cost = write_with(&[(1, Mood::Dead)]).await;
    assert_eq!((cost.copies, cost.delays, cost.missed), (24, 0, vec![DiskId(1); 24]));
}

#[tokio::test(start_paused = true)]
async fn a_first_owner_that_never_responds_costs_one_delay() {
    let cost = write_with(&[(1, Mood::StagesNothing)]).await;
    assert_eq!((cost.copies, cost.delays), (24, 1));
    assert!(cost.missed.iter().all(|disk| *disk == DiskId(1)), "{:?}", cost.missed);
}

#[tokio::test(start_paused = true)]
async fn a_first_owner_that_forwards_slowly_costs_one_delay() {
    let cost = write_with(&[(1, Mood::ForwardsSlowly)]).await;
    assert_eq!((cost.copies, cost.delays, cost.missed), (24, 1, vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_first_owner_that_drops_blocks_and_claims_success_is_used_once() {
    let cost = write_with(&[(1, Mood::Forgetful)]).await;
    assert_eq!((cost.copies, cost.delays, cost.missed), (24 + 2, 0, vec![]));
}

#[tokio::test(start_paused = true)]
async fn owners_that_cannot_reach_each_other_get_their_blocks_from_the_third() {
    let cost = write_with(&[(1, Mood::CutOffFrom(2)), (2, Mood::CutOffFrom(1))]).await;
    assert_eq!((cost.copies, cost.delays, cost.missed), (24 + 2, 0, vec![]));
}

#[tokio::test(start_paused = true)]
async fn without_a_usable_first_owner_blocks_are_sent_directly() {
    let servers = Servers::new();
    (1..=3).for_each(|port| servers.mood(port, Mood::CutOffFrom(port % 3 + 1)));
    let cost = write(&servers, &client(&servers)).await;
    assert_eq!((cost.copies, cost.delays, cost.missed), (3 * 2 + 21 * 3, 0, vec![]));
    assert_eq!(first_owners(&servers).len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_still_forwards_and_two_full_disks_need_the_reserve() {
    let cost = write_with(&[(1, Mood::Full)]).await;
    assert_eq!((cost.copies, cost.delays, cost.missed), (24, 0, vec![DiskId(1); 24]));
    let ((servers, client), (id, bytes)) = (Servers::with_client(), block(MIB, 1));
    servers.moods(&[1, 2], Mood::Full);
    let full = store(&client, id, bytes.clone()).await;
    assert!(matches!(full, Err(ClientError::NoSpace { .. })), "{full:?}");
    let reserved = client.put(RequestId::random(), id, bytes, PutTerms::default(), SpaceAllowance::Reserve).await;
    assert_eq!(reserved.map(|placed| placed.missed), Ok(vec![]));
}

#[tokio::test(start_paused = true)]
async fn the_old_and_the_new_owners_of_a_moving_partition_share_one_copy() {
    let ((servers, client), (id, bytes)) = (Servers::with_client(), block(MIB, 1));
    let mut moving = table(1, [1, 2, 3]);
    moving.rows[0].next = [2, 3, 4].map(DiskId).into();
    *servers.table.lock() = Arc::new(moving);
    let terms = PutTerms { at_least: Generation(9), ..PutTerms::default() };
    let placed = client.put(RequestId::random(), id, bytes, terms, SpaceAllowance::Free).await.unwrap();
    assert_eq!((placed.missed, placed.generation), (vec![], Generation(9)));
    assert_eq!((*servers.received.lock(), servers.blocks.lock().len()), (MIB, 4));
}

#[tokio::test(start_paused = true)]
async fn owners_on_this_machine_get_their_blocks_directly() {
    let (servers, (id, bytes)) = (Servers::new(), block(MIB, 1));
    let settings = ChunkClientSettings { reads_local_files: true, ..uncompressed() };
    let client = ChunkClient::new(servers.transport.clone(), servers.clone(), settings);
    assert_eq!(missed(&client, id, bytes).await, Ok(vec![]));
    assert_eq!((*servers.received.lock(), first_owners(&servers)), (3 * MIB, vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_slow_link_is_not_mistaken_for_a_slow_first_owner() {
    let servers = Servers::new();
    *servers.link.lock().await = Some(2e6);
    let took = stream(&client(&servers), 6).await;
    assert!(took > Duration::from_secs(12), "{took:?}");
    assert_eq!(*servers.received.lock(), 6 * 4 * MIB);
}

#[tokio::test(start_paused = true)]
async fn the_link_stays_busy_while_the_servers_store_blocks() {
    let (servers, count, rate) = (Servers::new(), 24, 50e6);
    *servers.link.lock().await = Some(rate);
    *servers.storing_time.lock() = Duration::from_millis(250);
    let sending = stream(&client(&servers), count).await - *servers.storing_time.lock();
    let share = (usize::from(count) * 4 * MIB) as f64 / rate / sending.as_secs_f64();
    assert!(share > 0.95, "the link was busy for {share} of the time");
}

#[tokio::test(start_paused = true)]
async fn four_full_blocks_are_on_their_way_to_first_owners_and_the_fifth_waits() {
    let servers = Servers::new();
    let (client, busy_link) = (client(&servers), servers.link.lock().await);
    let observe = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(first_owners(&servers).len(), 4);
        drop(busy_link);
    };
    tokio::join!(stream(&client, 5), observe);
    assert_eq!(first_owners(&servers).len(), 5);
}

#[tokio::test(start_paused = true)]
async fn half_of_the_uploads_in_progress_are_on_their_way_to_first_owners() {
    for (most_uploads, count, sent) in [(32, 8_u8, 4), (32, 32, 16), (8, 12, 4)] {
        let (servers, settings) = (Servers::new(), ChunkClientSettings { most_uploads, ..uncompressed() });
        let client = ChunkClient::new(servers.transport.clone(), servers.clone(), settings);
        let busy_link = servers.link.lock().await;
        let observe = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert_eq!(first_owners(&servers).len(), sent, "{count} of {most_uploads} uploads");
            drop(busy_link);
        };
        tokio::join!(stream_with(&client, count, count.into()), observe);
    }
}
