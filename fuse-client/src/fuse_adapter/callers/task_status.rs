//! Parses the identity of a thread in /proc/TID/status.

/// The contents of the file.
pub(crate) struct TaskStatus(pub(crate) String);

/// The capabilities that matter to the client, by their numbers.
#[derive(Clone, Copy)]
pub(crate) enum Capability {
    Fsetid = 4,
    LinuxImmutable = 9,
}

impl TaskStatus {
    fn field(&self, name: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
    }

    fn numbers(&self, name: &str) -> impl Iterator<Item = u32> {
        self.field(name).split_whitespace().filter_map(|number| number.parse().ok())
    }

    /// Returns a set of signals or capabilities, with one bit for each.
    pub(crate) fn mask(&self, name: &str) -> Option<u64> {
        u64::from_str_radix(self.field(name), 16).ok()
    }

    /// Returns whether a pending signal asks the process to end. Linux turns other fatal signals into SIGKILL.
    pub(crate) fn is_asked_to_end(&self) -> bool {
        let [own, shared, blocked] = ["SigPnd:", "ShdPnd:", "SigBlk:"].map(|name| self.mask(name).unwrap_or(0));
        let ending = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGKILL, libc::SIGTERM];
        ending.into_iter().any(|signal| (own | shared) & !blocked & (1_u64 << (signal - 1)) != 0)
    }

    /// Returns whether a fatal signal is pending. Linux turns those that write no core dump into SIGKILL.
    pub(crate) fn is_killed(&self) -> bool {
        ["SigPnd:", "ShdPnd:"].iter().any(|name| self.mask(name).is_some_and(|it| it & (1 << (libc::SIGKILL - 1)) != 0))
    }

    /// Returns the ID of the thread's process.
    pub(crate) fn process(&self) -> Option<u32> {
        self.numbers("Tgid:").next()
    }

    /// Returns the user ID for file system access.
    pub(crate) fn uid(&self) -> Option<u32> {
        self.numbers("Uid:").nth(3)
    }

    /// Returns the group ID for file system access.
    pub(crate) fn gid(&self) -> Option<u32> {
        self.numbers("Gid:").nth(3)
    }

    /// Returns all groups of the thread.
    pub(crate) fn groups(&self) -> Vec<u32> {
        self.numbers("Groups:").chain(self.gid()).collect()
    }

    /// Returns whether the thread has a capability in its own user namespace.
    pub(crate) fn has(&self, capability: Capability) -> bool {
        self.mask("CapEff:").is_some_and(|set| set & (1 << capability as u8) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_timer_nor_a_blocked_signal_asks_a_process_to_end() {
        let texts = ["SigPnd: 100", "ShdPnd: 2", "ShdPnd: 2000", "ShdPnd: 2\nSigBlk: 2"];
        assert_eq!(texts.map(|text| TaskStatus(text.to_owned()).is_asked_to_end()), [true, true, false, false]);
    }

    #[test]
    fn the_ids_the_groups_and_the_capabilities_are_found() {
        let text = "Name:\tUid: 0 0 0 0\nTgid:\t77\nUid:\t1\t2\t3\t9\nGid:\t6\t7\t8\t5\nGroups:\t4 24 100000 \n";
        let of = |set: &str| TaskStatus(format!("{text}CapPrm:\t0000000000000010\nCapEff:\t{set}\n"));
        assert_eq!((of("").process(), of("").uid(), of("").groups()), (Some(77), Some(9), vec![4, 24, 100_000, 5]));
        let sets = ["0000000000000000", "ffffffffffffffef", "0000000000000010"];
        assert_eq!(sets.map(|set| of(set).has(Capability::Fsetid)), [false, false, true]);
        let empty = TaskStatus(String::new());
        assert_eq!((empty.uid(), empty.groups(), empty.has(Capability::Fsetid)), (None, vec![], false));
    }
}
