"""s3fs-fuse, with the options of docs/s3.md. It exchanges files with a Cairn mount."""

import os
import subprocess

from exchange import CLIENTS, Exchange, ProgramTest, write_tree
from support import ENDPOINT, S3, wait_until


class S3fs(Exchange, ProgramTest):
    def setUp(self):
        super().setUp()
        self.s3fs = self.local / "s3fs"
        self.s3fs.mkdir()
        options = f"url={ENDPOINT},use_path_request_style,compat_dir,stat_cache_expire=0"
        options += f",retries=1,multipart_size=5,multipart_threshold=6,tmpdir={self.local}"
        command = [CLIENTS / "programs/bin/s3fs", self.bucket, self.s3fs, "-f", "-o", options]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        wait_until("s3fs to mount", lambda: self.s3fs.is_mount() or process.poll() is not None)
        self.assertIsNone(process.poll())

    def upload(self, directory, prefix):
        self.run_program("cp", "-a", directory, self.s3fs / prefix)

    def download(self, prefix, directory):
        self.run_program("cp", "-r", self.s3fs / prefix, directory)

    def move(self, source, target):
        (self.s3fs / source).rename(self.s3fs / target)

    def remove_bucket(self):
        self.run_program("rm", "-r", *self.s3fs.iterdir())
        S3.delete_bucket(Bucket=self.bucket)

    def test_a_small_tree_is_renamed(self):
        write_tree(self.s3fs, {"old/inner/file": b"data"})
        self.move("old", "new")
        self.assertEqual(os.listdir(self.directory), ["new"])
        self.has_tree(self.directory, {"new/inner/file": b"data"})

    def test_a_copy_keeps_its_mode_and_time_until_a_mount_writes(self):
        write_tree(self.local, {"file": b"old text"})
        (self.local / "file").chmod(0o604)
        os.utime(self.local / "file", (1_000_000_000, 1_000_000_000))
        self.run_program("cp", "-p", "file", self.s3fs)
        self.assertEqual((self.directory / "file").read_bytes(), b"old text")
        copied = (self.s3fs / "file").stat()
        self.assertEqual((copied.st_mode & 0o777, copied.st_mtime), (0o604, 1_000_000_000))
        with open(self.directory / "file", "r+b") as file:
            file.write(b"new")
        wait_until("s3fs to show the new time", lambda: (self.s3fs / "file").stat().st_mtime > 1_000_000_000, 10)
        self.assertEqual((self.s3fs / "file").read_bytes(), b"new text")

    def test_setting_a_time_keeps_a_file_private(self):
        self.put("private")
        with self.stays_private("private"):
            os.utime(self.s3fs / "private", (1_000_000_000, 1_000_000_000))
        self.assertEqual((self.s3fs / "private").stat().st_mtime, 1_000_000_000)
