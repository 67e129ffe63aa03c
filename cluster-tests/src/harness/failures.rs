//! Kills and restarts servers while a workload runs.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::DevCluster;

impl DevCluster {
    /// Kills the metadata leader and a chunk server at once, starts them again, and so on until `work` ends.
    pub fn while_servers_die<T: Send>(&self, dice: &mut StdRng, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let (worker, mut kills) = (scope.spawn(work), 0);
            while !worker.is_finished() {
                let names = [self.leader(), format!("chunk{}", dice.random_range(1..=3))];
                self.kill9_all(&names);
                kills += 1;
                std::thread::sleep(Duration::from_millis(dice.random_range(0..2_000)));
                self.up();
                self.wait_healthy();
                std::thread::sleep(Duration::from_millis(dice.random_range(0..1_500)));
            }
            eprintln!("a leader and a chunk server killed {kills} times");
            worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}
