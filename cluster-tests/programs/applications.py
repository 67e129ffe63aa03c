"""Runs ordinary applications on a mount until standard input is closed, and checks their results afterwards.

applications.py work DIRECTORY    loops over git commit, cp with rename, an append to a log and an SQLite transaction
applications.py list DIRECTORY    loops over ls -lR
applications.py check DIRECTORY   reads the output of "work", and fails if an acknowledged change is missing

The loops print one line of JSON for each step. No application calls fsync, so the client buffers their changes.
"""

import contextlib
import json
import os
import select
import sqlite3
import subprocess
import sys
import tempfile
import time
from pathlib import Path

REST_SECONDS = 0.3
ENVIRONMENT = {
    "PATH": os.environ["PATH"],
    "LC_ALL": "C",
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_AUTHOR_NAME": "Test",
    "GIT_AUTHOR_EMAIL": "test@example.org",
    "GIT_COMMITTER_NAME": "Test",
    "GIT_COMMITTER_EMAIL": "test@example.org",
}


def run(*command, warnings=None):
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise OSError(f"{command[0]} has exited with {done.returncode}: {done.stderr}{done.stdout}")
    if warnings is not None:
        warnings.append(done.stderr)
    return done.stdout


def git(directory, *arguments, warnings=None):
    options = ("-c", "gc.auto=0", "-c", "maintenance.auto=false")
    return run("git", "-C", directory / "repository", *options, *arguments, warnings=warnings)


def content(number):
    return f"{number:07} ".encode() * 3000


class Applications:
    """Each method is one step. After a failure, the next step first does what a user would do to continue."""

    def __init__(self, directory, source):
        self.directory, self.source, self.warnings = directory, source, []
        (directory / "repository").mkdir(parents=True)
        git(directory, "init", "--template=")
        self.log = os.open(directory / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self.connect()
        self.database.execute("create table t(n integer primary key, b blob)")

    def connect(self):
        self.database = sqlite3.connect(self.directory / "db", isolation_level=None)
        self.database.executescript("pragma journal_mode=wal; pragma synchronous=normal")

    def git(self, number, has_failed):
        # If a call on one of its lock files times out, Git may leave the file, print a warning and exit with 0.
        if has_failed or any("Connection timed out" in warning for warning in self.warnings):
            for lock in (self.directory / "repository/.git").rglob("*.lock"):
                lock.unlink()
        self.warnings.clear()
        (self.directory / "repository/file").write_bytes(content(number))
        git(self.directory, "add", "file", warnings=self.warnings)
        git(self.directory, "commit", "-m", str(number), warnings=self.warnings)

    def copy(self, number, _):
        self.source.write_bytes(content(number))
        run("cp", self.source, self.directory / "copy.new")
        # Every second rename replaces a file.
        (self.directory / "copy.new").rename(self.directory / f"copy{number // 2}")

    def append(self, number, _):
        os.write(self.log, f"{number}\n".encode())

    def sqlite(self, number, has_failed):
        if has_failed:
            with contextlib.suppress(sqlite3.Error):
                self.database.close()
            self.connect()
        self.database.execute("insert into t values(?, ?)", (number, content(number)[:2000]))


def loop(steps):
    failed, number = set(), 0
    while not select.select([sys.stdin], [], [], REST_SECONDS)[0]:
        for name, step in steps.items():
            begin, error = time.time(), None
            try:
                step(number, name in failed)
                failed.discard(name)
            except (OSError, sqlite3.Error) as failure:
                error = str(failure)
                failed.add(name)
            line = {"application": name, "number": number, "begin": begin, "end": time.time(), "error": error}
            print(json.dumps(line), flush=True)
        number += 1


def work(directory):
    with tempfile.NamedTemporaryFile() as source:
        applications = Applications(directory, Path(source.name))
        loop({name: getattr(applications, name) for name in ("git", "copy", "append", "sqlite")})
        applications.database.close()
        os.close(applications.log)


def list_all(directory):
    def step(*_):
        done = subprocess.run(["ls", "-lR", directory], env=ENVIRONMENT, capture_output=True, text=True, check=False)
        errors = [line for line in done.stderr.splitlines() if not line.endswith("No such file or directory")]
        # Timeouts are acceptable, so they must not hide other errors.
        errors = [line for line in errors if not line.endswith("timed out")] or errors
        if errors:
            raise OSError(errors[0])

    loop({"ls": step})


def check(directory):
    steps = [json.loads(line) for line in sys.stdin]

    def numbers(application, *, with_failed):
        return [s["number"] for s in steps if s["application"] == application and (with_failed or not s["error"])]

    def compare(application, found):
        """A step that has failed may have taken effect."""
        missing = set(numbers(application, with_failed=False)) - set(found)
        assert not missing, f"{application}: these acknowledged steps are missing: {sorted(missing)}"
        assert found == [n for n in numbers(application, with_failed=True) if n in found], f"{application}: {found}"

    git(directory, "fsck", "--full", "--strict")
    compare("git", [int(line) for line in git(directory, "log", "--reverse", "--format=%s").split()])
    compare("append", [int(line) for line in (directory / "log").read_text().splitlines()])
    database = sqlite3.connect(directory / "db")
    assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
    rows = database.execute("select n, b from t order by n").fetchall()
    assert all(data == content(number)[:2000] for number, data in rows), "sqlite: a row has other data"
    compare("sqlite", [number for number, _ in rows])
    for number in numbers("copy", with_failed=False):
        # The next step may have replaced the file. If that step was acknowledged, it has its own check.
        allowed = (content(number), content(number | 1))
        assert (directory / f"copy{number // 2}").read_bytes() in allowed, f"copy: step {number} is missing"


if __name__ == "__main__":
    {"work": work, "list": list_all, "check": check}[sys.argv[1]](Path(sys.argv[2]))
