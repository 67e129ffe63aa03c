//! Builds a tree with every kind of file, and reads trees back for comparison.

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{require_program, run, sync};

const POPULATE: &str = r#"
    mkdir docs empty
    echo small > docs/small && ln docs/small linked && echo odd > "$(printf 'odd\377')"
    ln -s docs/small symlink && mkfifo fifo && mknod null c 1 3 && mknod disk b 8 1
    head -c 5300000 /dev/urandom > large
    truncate -s 1M sparse && echo end >> sparse && fallocate -l 300000 allocated
    head -c 9000 /dev/urandom > program && chown 12:34 program && chmod 6755 program
    setfattr -n user.note -v text large && setfacl -m u:12:r large && setfacl -d -m g:34:rx docs
    touch -h -d '1969-07-20 20:17:40.5' symlink docs
"#;

pub(crate) fn populate(directory: &Path) {
    require_program("setfacl", "acl");
    require_program("setfattr", "attr");
    fs::create_dir(directory).expect("mkdir");
    run(Command::new("sh").args(["-ec", &POPULATE.replace(" && ", "\n")]).current_dir(directory));
    sync(directory);
}

/// Returns an archive of the names, the data and all attributes of a tree, except for access and change times.
pub(crate) fn archive(directory: &Path) -> Vec<u8> {
    let options = "--format=posix --sort=name --numeric-owner --acls --xattrs \
        --pax-option=exthdr.name=%d/%f,delete=atime,delete=ctime -cf - .";
    let output = Command::new("tar").args(options.split(' ')).current_dir(directory).output().expect("tar starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}
