"""The tests that every real client must pass. A client's class says how it uploads, downloads, moves and removes."""

import contextlib
import os
import subprocess
import tempfile
from pathlib import Path

from support import MIB, BucketTest

CLIENTS = Path(os.environ["CLIENTS"])

# Several of these turn into each other if a URL, a header or XML is decoded once too often or too rarely.
ODD_KEYS = [
    *["a b", "a+b", "a%20b", "a%2Bb", "100%", " spaces ", "odd dir+%/x y"],
    *["query?a=1&b#c", "marks;,:@$!()[]{}^`|~*", "back\\slash", "<tag>&amp;\"'", "a<![CDATA[b]]>", "ab"],
    *["\u00e9", "e\u0301", "\u65e5\u672c/\U0001f600", "-dash", ".hidden", "dots..", "n" * 200],
    *["Icon\r", "Icon\n", "tab\tbed"],
]


def contents(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def write_tree(directory, files):
    for name, data in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(data)


class ProgramTest(BucketTest):
    """Each test also has a local directory, in which programs run."""

    def setUp(self):
        super().setUp()
        self.local = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def run_program(self, *command, **environment):
        environment = os.environ | {"LC_ALL": "C.UTF-8"} | environment
        done = subprocess.run(command, cwd=self.local, env=environment, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, (command, done.stdout, done.stderr))
        return done.stdout

    def has_tree(self, directory, files):
        found = contents(directory)
        self.assertEqual(sorted(found), sorted(files))
        self.assertEqual([name for name in files if found[name] != files[name]], [], "these files have other bytes")

    @contextlib.contextmanager
    def stays_private(self, key):
        """Gives a file another owner, a private mode and a second link, all of which must outlast the block."""
        path = self.directory / key
        data = path.read_bytes()
        os.chown(path, 1000, 1000)
        path.chmod(0o700)
        os.link(path, self.directory / "second-link")
        yield
        after = path.stat()
        self.assertEqual((oct(after.st_mode & 0o777), after.st_uid, after.st_nlink), ("0o700", 1000, 2))
        self.assertEqual(path.read_bytes(), data)


class Exchange:
    odd_keys = ODD_KEYS

    def remote(self, prefix):
        return f"s3://{self.bucket}/{prefix}/"

    def odd_files(self):
        """Each file has other bytes. The large one needs a multipart upload."""
        files = {key: key.encode() for key in self.odd_keys}
        return files | {"empty": b"", "large \u00e9+%": os.urandom(11 * MIB)}

    def test_odd_keys_are_uploaded_and_moved(self):
        files = self.odd_files()
        write_tree(self.local / "source", files)
        self.upload(self.local / "source", "up +%")
        self.has_tree(self.directory / "up +%", files)
        self.move("up +%", "moved")
        self.has_tree(self.directory / "moved", files)
        self.assertEqual(os.listdir(self.directory), ["moved"])

    def test_odd_files_of_a_mount_are_downloaded_and_removed(self):
        files = self.odd_files() | {"one/two/three/deep": b"deep"}
        write_tree(self.directory / "posix +%", files)
        (self.directory / "posix +%/one/empty/directory").mkdir(parents=True)
        self.download("posix +%", self.local / "down")
        self.has_tree(self.local / "down", files)
        self.remove_bucket()
        self.assertFalse(self.directory.exists())

    def test_a_tree_of_a_mount_is_moved(self):
        files = {"top": b"top", "one/two/deep": b"deep", "one/other/deep": b"other"}
        write_tree(self.directory / "posix", files)
        self.move("posix", "moved")
        self.has_tree(self.directory / "moved", files)
        self.assertEqual(os.listdir(self.directory), ["moved"])


class Synchronizes:
    """For clients that store a file's time or digest as user metadata, and compare it later."""

    def test_a_backup_notices_a_change_on_a_mount_that_keeps_the_size(self):
        files = {"small": b"old text", "large": os.urandom(6 * MIB)}
        write_tree(self.local / "source", files)
        for name in files:
            os.utime(self.local / "source" / name, (1_000_000_000, 1_000_000_000))
        self.upload(self.local / "source", "up")
        self.download("up", self.local / "backup")
        for name, data in files.items():
            with open(self.directory / "up" / name, "r+b") as file:
                file.write(b"new")
            files[name] = b"new" + data[3:]
        for directory in ("backup", "fresh"):
            self.download("up", self.local / directory)
            self.has_tree(self.local / directory, files)
