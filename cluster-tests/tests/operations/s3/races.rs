//! Of eight conditional writers on two gateways and a mount, exactly one wins.

use cairn_cluster_tests::harness::{Seed, Shape, size};

use super::support::{Gateways, pass};

#[test]
fn exactly_one_conditional_writer_wins() {
    let races = size(30, 1000, 10_000);
    pass(Gateways::start().python("races").env("RACES", races.to_string()));
}

#[test]
fn exactly_one_conditional_writer_wins_while_leaders_are_killed() {
    let races = size(30, 1000, 10_000);
    let (gateways, seed) = (Gateways::with(Shape::STANDARD, &[]), Seed::new("races"));
    let (mut command, cluster) = (gateways.python("races"), &gateways.cluster);
    // The first leader is killed only once the races have begun.
    let begun = cluster.outside().join("begun");
    command.env("RACES", races.to_string()).env("BEGUN", &begun);
    std::thread::scope(|scope| {
        let racing = scope.spawn(move || pass(&mut command));
        while !begun.exists() && !racing.is_finished() {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        assert!(!racing.is_finished(), "the races have ended before a leader was killed");
        cluster.while_servers_die(&mut seed.rng(0), || racing.join().expect("the races pass"));
    });
}
