"""Git's references: a lock file that is renamed into place, and a packed file that takes over the loose ones."""

import contextlib
import os
import shutil
import subprocess

from calls import opened, read, text, version_of, write, write_all
from rounds import Round, Worker, shared_numbers
from tally import require


def resolve(worker: Worker) -> int:
    try:
        return version_of(read(worker.path("refs/main")), 1)
    except FileNotFoundError:
        return version_of(read(worker.path("packed-refs")), 1)


def lock_reference(worker: Worker) -> str:
    while True:
        with contextlib.suppress(FileExistsError):
            write(worker.path("refs/main.lock"), b"", os.O_EXCL)
            return worker.path("refs/main.lock")
        worker.pause(0.0005)


def git_calls(round: Round) -> None:
    """The calls of `git update-ref`, `pack-refs` and `rev-parse`. The reference always exists, and never goes back."""
    updates, saved = round.amount(4, 50), shared_numbers(2)
    os.mkdir(round.path("refs"))
    write(round.path("packed-refs"), text(0, 1))

    def update(worker: Worker) -> None:
        for _ in range(updates):
            lock = lock_reference(worker)
            version = resolve(worker) + 1
            with opened(lock, os.O_WRONLY) as file:
                write_all(file, text(version, 1))
            os.rename(lock, worker.path("refs/main"))
            saved[worker.rank] = version
            worker.count()

    def pack(worker: Worker) -> None:
        for _ in worker.watch():
            version = resolve(worker)
            write(worker.path("packed-refs.new"), text(version, 1), os.O_EXCL)
            os.rename(worker.path("packed-refs.new"), worker.path("packed-refs"))
            lock = lock_reference(worker)
            if resolve(worker) == version:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(worker.path("refs/main"))
            os.unlink(lock)
            worker.pause(0.005)

    def parse(worker: Worker) -> None:
        for _ in worker.watch():
            with worker.operation():
                least = max(saved)
                seen = resolve(worker)
                require(seen >= least, "a reference has gone back", f"{seen} after {least}")

    round.run([update] * 2, [pack, parse, parse])
    require(max(saved) == 2 * updates, "an update is lost", list(saved))


def run_git(directory: str, *words: str, input: str = "") -> str:
    environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_DIR": directory}
    settings = ["-c", "user.name=Tester", "-c", "user.email=tester@example.com", "-c", "core.filesRefLockTimeout=-1"]
    command = ["git", *settings, *words]
    done = subprocess.run(command, input=input, capture_output=True, text=True, env=environment, check=False)
    require(done.returncode == 0 and not done.stderr, f"git {words[0]} has failed", done.stderr.strip())
    return done.stdout.strip()


def git(round: Round) -> None:
    """Git itself moves a branch between two commits. `git rev-parse` always finds one of them."""
    updates = round.amount(10, 200)
    run_git(round.path(), "init", "--quiet", "--bare", "--template=", "--initial-branch=main")
    tree = run_git(round.path(), "mktree")
    commits = [run_git(round.path(), "commit-tree", "-m", message, tree) for message in "ab"]
    run_git(round.path(), "update-ref", "refs/heads/main", commits[0])

    def update(worker: Worker) -> None:
        steps = [f"start\nupdate HEAD {commits[1 - n % 2]} {commits[n % 2]}\ncommit\n" for n in range(updates)]
        run_git(worker.path(), "update-ref", "--stdin", input="".join(steps))
        worker.count(updates)

    def parse(worker: Worker) -> None:
        for _ in worker.watch():
            with worker.operation():
                require(run_git(worker.path(), "rev-parse", "--verify", "main") in commits, "an unknown commit")

    round.run([update], [parse] * max(2, len(round.views)))


PROTOCOLS = [git_calls, git] if shutil.which("git") else [git_calls]
