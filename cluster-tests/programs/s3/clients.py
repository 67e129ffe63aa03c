"""The AWS CLI, rclone and restic. Each writes what a mount then reads, and reads what a mount has written."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from support import AUTHORITY, ENDPOINT, MIB, SECOND_ENDPOINT, BucketTest

FILES = {"empty": b"", "a/b c+é.txt": b"text", "a-b/medium": os.urandom(100_000), "large": os.urandom(11 * MIB)}


def contents(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


class Clients(BucketTest):
    def setUp(self):
        super().setUp()
        self.local = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, data in FILES.items():
            (self.local / "source" / name).parent.mkdir(parents=True, exist_ok=True)
            (self.local / "source" / name).write_bytes(data)

    def run_program(self, *command, **environment):
        done = subprocess.run(
            command, cwd=self.local, env=os.environ | environment, capture_output=True, text=True, check=False
        )
        self.assertEqual(done.returncode, 0, (command, done.stdout, done.stderr))
        return done.stdout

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
        shutil.rmtree(self.directory / "posix")
        aws("rb", "--force", url)
        self.assertFalse(self.directory.exists())

    def test_rclone(self):
        def rclone(*arguments):
            settings = {
                "TYPE": "s3",
                "PROVIDER": "Other",
                "ENV_AUTH": "true",
                "ENDPOINT": ENDPOINT,
                "UPLOAD_CUTOFF": "5M",
            }
            environment = {f"RCLONE_CONFIG_CAIRN_{name}": value for name, value in settings.items()}
            return self.run_program("rclone", "--retries=1", "--low-level-retries=1", *arguments, **environment)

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
