//! The most recent operations on a file or directory, which a failure prints together with the seed.

use std::collections::VecDeque;
use std::fmt::Display;

use cairn_cluster_tests::harness::Seed;

/// The number of operations that a failure prints.
const KEPT: usize = 30;

/// What was last done to one file or directory.
pub(crate) struct History {
    seed: Seed,
    subject: String,
    count: usize,
    lines: VecDeque<String>,
}

impl History {
    pub(crate) fn new(seed: Seed, subject: &str) -> Self {
        Self { seed, subject: subject.to_owned(), count: 0, lines: VecDeque::new() }
    }

    /// Records an operation on a mount, given as an index from 0, before it is carried out.
    pub(crate) fn record(&mut self, mount: usize, operation: impl Display) {
        self.record_event(format_args!("mount{}: {operation}", mount + 1));
    }

    /// Records something that happened to the whole cluster.
    pub(crate) fn record_event(&mut self, event: impl Display) {
        if self.lines.len() == KEPT {
            self.lines.pop_front();
        }
        self.count += 1;
        self.lines.push_back(format!("{:>7} {event}", self.count));
    }

    /// Fails the case.
    pub(crate) fn fail(&self, difference: impl Display) -> ! {
        let lines = Vec::from(self.lines.clone()).join("\n");
        panic!("{}: {difference}\nCAIRN_SEED={}, last operations:\n{lines}", self.subject, self.seed.0)
    }

    /// Fails the case unless the result on the mount equals the one on ext4.
    pub(crate) fn expect_equal<T: PartialEq + std::fmt::Debug>(&self, expected: &T, found: &T) {
        if expected != found {
            self.fail(format_args!("ext4 returns {expected:?}, Cairn returns {found:?}"));
        }
    }
}
