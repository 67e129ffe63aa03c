//! Parses the identity of a thread in /proc/TID/status.

const ENDING: [i32; 5] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGKILL, libc::SIGTERM];
/// The signals whose default action does not end a process.
const HARMLESS: [i32; 8] = [
    libc::SIGCHLD,
    libc::SIGCONT,
    libc::SIGSTOP,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
    libc::SIGURG,
    libc::SIGWINCH,
];

fn set_of(signals: &[i32]) -> u64 {
    signals.iter().fold(0, |set, signal| set | (1 << (signal - 1)))
}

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

    /// Returns whether one of these signals is pending, and is in none of the sets with these names.
    fn has_pending(&self, signals: u64, unless_in: &[&str]) -> bool {
        let union = |names: &[&str]| names.iter().fold(0, |all, name| all | self.mask(name).unwrap_or(0));
        union(&["SigPnd:", "ShdPnd:"]) & !union(unless_in) & signals != 0
    }

    /// Returns whether a pending signal asks the process to end. Linux turns other fatal signals into SIGKILL.
    pub(crate) fn is_asked_to_end(&self) -> bool {
        self.has_pending(set_of(&ENDING), &["SigBlk:"])
    }

    /// Returns whether a signal is certain to end the process, or is ending it: a process that closes its files
    /// shows only the original signal. A debugger can suppress all signals but SIGKILL.
    pub(crate) fn is_killed(&self) -> bool {
        let is_traced = self.numbers("TracerPid:").next() != Some(0);
        let fatal = if is_traced { set_of(&[libc::SIGKILL]) } else { !set_of(&HARMLESS) };
        self.has_pending(fatal, &["SigBlk:", "SigCgt:", "SigIgn:"])
    }

    /// Returns whether the thread has an address space. It gives that up at the start of its exit.
    pub(crate) fn has_memory(&self) -> bool {
        !self.field("VmSize:").is_empty()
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
    fn a_signal_kills_unless_it_is_handled_or_a_debugger_may_suppress_it() {
        let is_killed = |tracer, sets| TaskStatus(format!("TracerPid: {tracer}\n{sets}")).is_killed();
        assert!(is_killed(0, "ShdPnd: 2") && is_killed(0, "SigPnd: 4") && is_killed(7, "SigPnd: 100"));
        assert!(!is_killed(7, "ShdPnd: 2") && !is_killed(0, "ShdPnd: 2\nSigCgt: 2") && !is_killed(0, "ShdPnd: 10000"));
        assert!(is_killed(0, "ShdPnd: 2000") && is_killed(0, "SigPnd: 1000"), "SIGALRM and SIGPIPE are fatal too");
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
