//! The file attributes that give an executable more privileges than the user who runs it: the setuid and setgid bits,
//! and file capabilities. This module also defines when a write clears the bits. The values are those of stat(2).

/// The setuid bit. An executable with this bit runs as the file's owner.
pub const SETUID: u32 = 0o4000;
/// The setgid bit. An executable with this bit runs with the file's group. If a directory has this bit, new entries
/// inherit the directory's group.
pub const SETGID: u32 = 0o2000;
/// The extended attribute that stores an executable's capabilities (capabilities(7)). Any change to the file's content
/// or owner removes this attribute, even a change made by root.
pub const CAPABILITY_XATTR: &[u8] = b"security.capability";
const GROUP_EXECUTE: u32 = 0o0010;

/// Returns the mode of a regular file after a write by a process without CAP_FSETID. The setuid bit is cleared. The
/// setgid bit is cleared only if the file is group-executable. On other files, that bit indicates mandatory locking.
pub fn after_write(mode: u32) -> u32 {
    let sgid = if mode & GROUP_EXECUTE != 0 { SETGID } else { 0 };
    mode & !(SETUID | sgid)
}

/// Returns whether a write to a file can also set and clear these bits of its mode.
pub fn is_effect_of_write(set: u32, clear: u32) -> bool {
    set == 0 && clear & !(SETUID | SETGID) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_takes_what_runs_as_somebody_else() {
        assert_eq!(after_write(0o6755), 0o755);
        assert_eq!(after_write(0o4644), 0o644);
        assert_eq!(after_write(0o2745), 0o2745, "a mark for locking, not a program of the group");
        assert_eq!(after_write(0o1777), 0o1777);
    }
}
