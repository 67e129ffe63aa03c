//! Finds the options that mount(8) itself was given. It does not pass `suid` and `dev` on to a helper, because it takes
//! them for the defaults of every file system.

use std::path::Path;

use cairn_runtime::mount_table::{self, real_path, unescape};

/// The short options of mount(8) that take a value.
const WITH_VALUE: [char; 7] = ['o', 'O', 't', 'T', 'L', 'U', 'N'];

/// Returns the lists of options on the command line of mount(8), and in the line of /etc/fstab that it uses. A list that
/// cannot be read is left out, so that the mount gets fewer privileges.
pub(super) fn read(source: &str, directory: &Path) -> Vec<String> {
    let line = std::fs::read(format!("/proc/{}/cmdline", std::os::unix::process::parent_id())).unwrap_or_default();
    let line = String::from_utf8_lossy(&line);
    let arguments = Vec::from_iter(line.split('\0'));
    // Any other caller passes all its options.
    if !Path::new(arguments[0]).ends_with("mount") {
        return Vec::new();
    }
    let Ok(directory) = real_path(directory) else { return Vec::new() };
    let is_directory = |path: &Path| real_path(path).is_ok_and(|path| path == directory);
    let mut lists = on_command_line(&arguments);
    // mount(8) ignores fstab if it is given both the source and the directory.
    if !(arguments.contains(&source) && arguments.iter().any(|argument| is_directory(Path::new(argument)))) {
        let fstab = mount_table::read_fstab().unwrap_or_default();
        lists.extend(in_fstab(&String::from_utf8_lossy(&fstab), source, is_directory));
    }
    lists
}

fn on_command_line(arguments: &[&str]) -> Vec<String> {
    let list = |(index, argument): (usize, &&str)| {
        let attached = match argument.strip_prefix("--") {
            Some("options") => "",
            Some(long) => long.strip_prefix("options=")?,
            None => {
                argument.strip_prefix('-')?.trim_start_matches(|flag| !WITH_VALUE.contains(&flag)).strip_prefix('o')?
            }
        };
        Some(if attached.is_empty() { *arguments.get(index + 1)? } else { attached }.to_owned())
    };
    arguments.iter().enumerate().filter_map(list).collect()
}

fn in_fstab(fstab: &str, source: &str, is_directory: impl Fn(&Path) -> bool) -> Option<String> {
    fstab.lines().find_map(|line| {
        let [listed, point, _, options, ..] = Vec::from_iter(line.split_ascii_whitespace())[..] else { return None };
        let is_it = unescape(listed.as_bytes()) == source && is_directory(Path::new(&unescape(point.as_bytes())));
        is_it.then(|| options.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_the_option_o_are_lists() {
        let lists = |line: &str| on_command_line(&Vec::from_iter(line.split(' '))).join(" ");
        assert_eq!(lists("mount -o a,b -oc -vo d --options e --options=f a:/ dev"), "a,b c d e f");
        assert_eq!(lists("mount -a -O suid -tfoo dev --options-mode dev -o"), "");
    }

    #[test]
    fn a_line_of_fstab_counts_if_its_source_and_its_directory_match() {
        let fstab =
            "#a:/ /x\\040y cairn one\nb:/ /x\\040y cairn two\na:/ /x cairn three\na:/ /x\\040y cairn four 0 0\n";
        let options = |source| in_fstab(fstab, source, |path| path == Path::new("/x y"));
        assert_eq!([options("a:/"), options("c:/")], [Some("four".to_owned()), None]);
    }
}
