"""S3 clients for the command line. Each writes what a mount then reads, and reads what a mount has written.

The settings are those of docs/s3.md, with retries switched off and with smaller parts.
"""

import json
import os
import shutil
import sys
import urllib.parse

from exchange import (
    CLIENTS,
    ODD_KEYS,
    Exchange,
    ProgramTest,
    Synchronizes,
    contents,
    write_tree,
)
from support import AUTHORITY, ENDPOINT, MIB, S3, SECOND_ENDPOINT, unique

FILES = {"empty": b"", "a/b c+é.txt": b"text", "a-b/medium": os.urandom(100_000), "large": os.urandom(11 * MIB)}


def rclone_settings():
    settings = {"TYPE": "s3", "PROVIDER": "Other", "ENV_AUTH": "true", "ENDPOINT": ENDPOINT, "UPLOAD_CUTOFF": "5M"}
    return {f"RCLONE_CONFIG_CAIRN_{name}": value for name, value in settings.items()}


class Clients(ProgramTest):
    def setUp(self):
        super().setUp()
        write_tree(self.local / "source", FILES)

    def has_files(self, directory):
        self.assertTrue(contents(directory) == FILES, sorted(contents(directory)))

    def test_aws_cli(self):
        def aws(*arguments, endpoint=ENDPOINT):
            program = (sys.executable, "-m", "awscli", "--endpoint-url", endpoint, "--ca-bundle", AUTHORITY)
            return self.run_program(*program, "s3", *arguments, AWS_MAX_ATTEMPTS="1")

        url = f"s3://{self.bucket}"
        aws("sync", "source", f"{url}/up", endpoint=SECOND_ENDPOINT)
        self.has_files(self.directory / "up")
        self.assertEqual(aws("sync", "source", f"{url}/up"), "")
        aws("mv", "--recursive", f"{url}/up", f"{url}/moved")
        self.assertEqual(os.listdir(self.directory), ["moved"])
        self.has_files(self.directory / "moved")
        shutil.copytree(self.local / "source", self.directory / "posix")
        aws("sync", f"{url}/posix", "down")
        self.has_files(self.local / "down")
        aws("rm", "--recursive", f"{url}/posix")
        self.assertEqual(os.listdir(self.directory), ["moved"])
        aws("rb", "--force", url)
        self.assertFalse(self.directory.exists())

    def test_rclone(self):
        def rclone(*arguments):
            return self.run_program("rclone", "--retries=1", "--low-level-retries=1", *arguments, **rclone_settings())

        remote = f"cairn:{self.bucket}"
        rclone("sync", "source", f"{remote}/up")
        self.has_files(self.directory / "up")
        rclone("move", f"{remote}/up", f"{remote}/moved")
        rclone("check", "source", f"{remote}/moved")
        shutil.copytree(self.local / "source", self.directory / "posix")
        rclone("sync", f"{remote}/posix", "down")
        self.has_files(self.local / "down")
        rclone("purge", f"{remote}/moved")
        self.assertEqual(os.listdir(self.directory), ["posix"])

    def test_restic(self):
        def restic(repository, *arguments):
            return self.run_program("restic", "--no-cache", "--repo", repository, *arguments, RESTIC_PASSWORD="test")

        # Over HTTP, restic signs each chunk of a body.
        over_s3, on_mount = f"s3:{ENDPOINT}/{self.bucket}/repository", self.directory / "repository"
        restic(over_s3, "init")
        restic(over_s3, "backup", "source")
        restic(on_mount, "restore", "latest", "--target", "first")
        self.has_files(self.local / "first/source")
        (self.local / "source/more").write_bytes(b"more")
        restic(on_mount, "backup", "source")
        restic(over_s3, "forget", "--keep-last=1", "--prune")
        restic(over_s3, "check", "--read-data")
        self.assertEqual(restic(over_s3, "dump", "latest", "/source/more"), "more")


class AwsCli(Exchange, ProgramTest):
    def aws(self, *arguments):
        program = (sys.executable, "-m", "awscli", "--endpoint-url", ENDPOINT)
        return self.run_program(*program, *arguments, AWS_MAX_ATTEMPTS="1")

    def upload(self, directory, prefix):
        self.aws("s3", "sync", "--acl", "bucket-owner-full-control", directory, self.remote(prefix))

    def download(self, prefix, directory):
        self.aws("s3", "sync", self.remote(prefix), directory)

    def move(self, source, target):
        self.aws("s3", "mv", "--recursive", self.remote(source), self.remote(target))

    def remove_bucket(self):
        self.aws("s3", "rb", "--force", f"s3://{self.bucket}")


class Rclone(Synchronizes, Exchange, ProgramTest):
    program = "rclone"

    def rclone(self, *arguments):
        flags = ["--retries=1", "--low-level-retries=1", "--s3-list-url-encode=true", "--no-unicode-normalization"]
        return self.run_program(self.program, *flags, *arguments, **rclone_settings())

    def remote(self, prefix):
        return f"cairn:{self.bucket}/{prefix}"

    def upload(self, directory, prefix):
        self.rclone("sync", directory, self.remote(prefix))

    def download(self, prefix, directory):
        self.rclone("sync", self.remote(prefix), directory)
        self.rclone("check", self.remote(prefix), directory)

    def move(self, source, target):
        self.rclone("move", self.remote(source), self.remote(target))

    def remove_bucket(self):
        self.rclone("purge", f"cairn:{self.bucket}")

    def test_setting_a_time_keeps_a_file_private(self):
        write_tree(self.local / "source", {"private": b"data"})
        self.upload(self.local / "source", "up")
        os.utime(self.local / "source/private", (1_000_000_000, 1_000_000_000))
        with self.stays_private("up/private"):
            self.rclone("copy", "source", self.remote("up"))
        [listed] = json.loads(self.rclone("lsjson", self.remote("up")))
        self.assertRegex(listed["ModTime"], "^2001-09-0")


class CurrentRclone(Rclone):
    program = CLIENTS / "programs/bin/rclone"


class S3cmd(Synchronizes, Exchange, ProgramTest):
    """It keeps its default region, `US`."""

    # s3cmd itself replaces control characters in names, for example a carriage return with `^M`.
    odd_keys = tuple(key for key in ODD_KEYS if key.isprintable())

    def s3cmd(self, *arguments):
        host = urllib.parse.urlsplit(ENDPOINT).netloc
        flags = [f"--host={host}", f"--host-bucket={host}", "--no-ssl", "--max-retries=0", "--stop-on-error"]
        return self.run_program(CLIENTS / "bin/s3cmd", *flags, "--multipart-chunk-size-mb=5", *arguments)

    def upload(self, directory, prefix):
        self.s3cmd("sync", f"{directory}/", self.remote(prefix))

    def download(self, prefix, directory):
        self.s3cmd("sync", self.remote(prefix), f"{directory}/")

    def move(self, source, target):
        self.s3cmd("mv", "--recursive", self.remote(source), self.remote(target))

    def remove_bucket(self):
        self.s3cmd("rb", "--recursive", f"s3://{self.bucket}")

    def test_buckets_are_created_and_listed(self):
        name = unique()
        self.s3cmd("mb", f"s3://{name}")
        S3.head_bucket(Bucket=name)
        self.assertIn(f"s3://{name}\n", self.s3cmd("ls"))

    def test_changing_a_header_keeps_a_file_private(self):
        self.put("private")
        with self.stays_private("private"):
            self.s3cmd("modify", "--add-header=Cache-Control:no-store", f"s3://{self.bucket}/private")
        self.assertEqual(self.head("private")["CacheControl"], "no-store")


class S5cmd(Exchange, ProgramTest):
    def s5cmd(self, *arguments):
        return self.run_program(CLIENTS / "programs/bin/s5cmd", "--endpoint-url", ENDPOINT, "-r=0", *arguments)

    def upload(self, directory, prefix):
        self.s5cmd("cp", "--part-size=5", f"{directory}/", self.remote(prefix))

    def download(self, prefix, directory):
        self.s5cmd("cp", self.remote(prefix) + "*", f"{directory}/")

    def move(self, source, target):
        self.s5cmd("mv", self.remote(source) + "*", self.remote(target))

    def remove_bucket(self):
        self.s5cmd("rm", f"s3://{self.bucket}/*")
        # s5cmd cannot delete a key that ends with a slash, on any server.
        directories = self.keys()
        self.assertEqual([key for key in directories if not key.endswith("/")], [])
        S3.delete_objects(Bucket=self.bucket, Delete={"Objects": [{"Key": key} for key in directories]})
        self.s5cmd("rb", f"s3://{self.bucket}")
