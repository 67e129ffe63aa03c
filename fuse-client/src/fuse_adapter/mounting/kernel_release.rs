//! Recognizes the Linux releases with a fault that the version of the FUSE protocol does not show.

/// The major, minor and patch number of a release, and whether it is final. A candidate precedes its final release.
type Release = ([u32; 3], bool);

/// The minor version of the FUSE protocol that Linux 6.18 has introduced.
const PROTOCOL_OF_6_18: u32 = 45;

/// Returns whether the kernel may ignore the invalidation of a directory entry. Linux 6.19 to 7.1.3 keeps a cached
/// absence, and does not wait for an entry that a lookup or a listing is about to add. `release` is the result of
/// `uname -r`, and `protocol` is the minor version of the FUSE protocol.
pub(super) fn may_ignore_invalid_names(release: &str, protocol: u32) -> bool {
    let Some(release @ (numbers, is_final)) = parse(release) else { return true };
    let is_affected = (([6, 19, 0], false)..([7, 1, 4], true)).contains(&release);
    let may_precede_the_fix = numbers == [7, 2, 0] && !is_final;
    // The FUSE code of such a kernel comes from a later release, which may be any.
    let is_backported = numbers < [6, 18, 0] && protocol >= PROTOCOL_OF_6_18;
    is_affected || may_precede_the_fix || is_backported
}

/// Ubuntu always shows 0 as the patch number, which can only make a release seem older. Debian omits the patch number
/// from release candidates, and does not mark them otherwise.
fn parse(release: &str) -> Option<Release> {
    let mut parts = release.split(|letter: char| !letter.is_ascii_digit() && letter != '.').next()?.split('.');
    let mut number = || parts.next()?.parse::<u32>().ok();
    let (major, minor, patch) = (number()?, number()?, number());
    let is_candidate = release.split("rc").skip(1).any(|rest| rest.starts_with(|next: char| next.is_ascii_digit()));
    Some(([major, minor, patch.unwrap_or(0)], patch.is_some() && !is_candidate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_not_cached_from_linux_6_19_to_7_1_3() {
        for (affected, sound) in [
            ("6.19.0-rc1", "6.18.255"),
            ("6.19-amd64", "6.18-amd64"),
            ("6.19.0", "6.18.0"),
            ("7.0.0-15-generic", "7.2.0-15-generic"),
            ("7.0.14-200.fc44.x86_64", "7.1.10-200.fc44.x86_64"),
            ("7.1.3+deb14-amd64", "7.1.4+deb14-amd64"),
            ("7.1.3.1-microsoft-standard-WSL2", "7.1.4.1-microsoft-standard-WSL2"),
            ("7.1.4-rc1", "7.1.5-rc1"),
            ("7.2.0-rc7", "7.2.0-arch1-1"),
            ("7.2.0-070200rc3-generic", "7.2.0-070200-generic"),
            ("7.2.0-0.rc2.21.fc45.x86_64", "7.3.0-0.rc2.21.fc46.x86_64"),
            ("7.2-amd64", "7.3-amd64"),
            ("7.1.0", "10.0.0"),
        ] {
            assert!(may_ignore_invalid_names(affected, 45), "{affected}");
            assert!(!may_ignore_invalid_names(sound, 45), "{sound}");
        }
    }

    #[test]
    fn names_are_not_cached_if_the_release_does_not_tell() {
        for release in ["", "7", "7.", "custom", "v7.3.0", "99999999999.0.0"] {
            assert!(may_ignore_invalid_names(release, 45), "{release}");
        }
        for release in ["5.14.0-570.el9.x86_64", "6.12.0-211.el10.x86_64", "6.17.13"] {
            assert!(may_ignore_invalid_names(release, 45) && !may_ignore_invalid_names(release, 44), "{release}");
        }
    }
}
