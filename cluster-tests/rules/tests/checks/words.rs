//! Names that the code does not use, each with the glossary's term (`docs/glossary.md`): one term for a concept, the
//! one that the field has. Whole identifiers count, in tests, too; comments and strings do not.

use super::SourceFile;

/// An identifier, and what to call that instead.
const REFUSED: &[(&str, &str)] = &[
    ("amnesia", "power loss"),
    ("AmnesiaHost", "power loss"),
    ("asked_lock", "lock request"),
    ("AskedLock", "lock request"),
    ("believe", "TTL of an entry or of attributes"),
    ("Believed", "TTL of an entry or of attributes"),
    ("believed_disks", "owners"),
    ("BelievedNames", "TTL of an entry"),
    ("believes", "TTL of an entry or of attributes"),
    ("bell", "notify"),
    ("bells", "notify"),
    ("busy_names", "local mutation"),
    ("Ceiling", "upper bound"),
    ("ceiling", "upper bound"),
    ("Departed", "unlinked inode"),
    ("departed", "unlinked inode"),
    ("Desk", "pending recalls"),
    ("desk", "pending recalls"),
    ("doubt", "mark stale"),
    ("doubtful", "stale"),
    ("doubts", "mark stale"),
    ("exclusive_horizon", "lease expiry"),
    ("excuse", "extend the deadline"),
    ("Exerciser", "I/O exerciser"),
    ("horizon", "lease expiry, or watermark"),
    ("Horizons", "lease expiries"),
    ("kept_for_readers", "orphaned open registration"),
    ("kernel_told", "cached by the kernel"),
    ("LeaseDesk", "pending recalls"),
    ("LockDesk", "lock waits"),
    ("Mail", "pending recalls"),
    ("movement", "rebalance"),
    ("Nearness", "CPU affinity"),
    ("nearness", "CPU affinity"),
    ("NothingRemembered", "`NoCache`"),
    ("Obeying", "recall handling"),
    ("own_change", "local mutation"),
    ("OwnChange", "local mutation"),
    ("put_aside", "suspended"),
    ("PutAside", "suspended"),
    ("Question", "in-flight request"),
    ("Questions", "in-flight requests"),
    ("RedundancyDesk", "redundancy"),
    ("RepairDesk", "repair queue"),
    ("reply_told", "entry reply"),
    ("ReserveDesk", "write reserve"),
    ("Roster", "chunk server registry"),
    ("roster", "chunk server registry"),
    ("Standing", "readiness"),
    ("standing", "readiness"),
    ("strangers", "clients without a valid certificate, or other servers"),
    ("Told", "cached by the kernel, reply, or result of an invalidation"),
    ("told_lately", "cached by the kernel"),
    ("ToldDirectories", "cached by the kernel"),
    ("ToldLately", "cached by the kernel"),
    ("ToldName", "cached by the kernel"),
    ("Touch", "affected inode"),
    ("Touched", "affected inodes"),
];

/// Where the code has one of these names, with the term that it should have.
pub fn refused_words(file: &SourceFile) -> Vec<String> {
    let mut faults = Vec::new();
    for (index, line) in file.lines.iter().enumerate() {
        for name in line.code.split(|c: char| !c.is_alphanumeric() && c != '_') {
            if let Some((_, term)) = REFUSED.iter().find(|(refused, _)| *refused == name) {
                faults.push(format!("{}:{}: `{name}`; the glossary has: {term}", file.path, index + 1));
            }
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_names_of_the_code_count() {
        let refused = |text: &str| refused_words(&SourceFile::parse("x/src/y.rs", text)).len();
        assert_eq!(refused("//! Doc.\nfn f(ceiling: u8) -> u8 { ceiling }\n"), 2);
        assert_eq!(refused("//! Doc.\n#[cfg(test)]\nmod tests { struct Ceiling; }\n"), 1, "tests, too");
        assert_eq!(refused("//! A ceiling.\nfn ceiling_of() { say(\"ceiling\"); } // ceiling\n"), 0);
    }
}
