"""Checks the claims of docs/nfs-and-smb.md against a second Cairn mount. Start this program with `run`."""

import collections
import contextlib
import faulthandler
import fcntl
import functools
import itertools
import os
import re
import signal
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clients import PIECE, REFUSED, Nfs, Smb
from servers import (
    BOUND,
    DATA,
    LOGS,
    USERS,
    FileServer,
    block,
    cairnctl,
    run,
    start_cluster,
    wait_until,
)
from smbprotocol.change_notify import CompletionFilter, FileSystemWatcher
from smbprotocol.connection import Capabilities
from smbprotocol.open import RequestedOplockLevel

# The exported directory on a mount that no file server uses.
HOME = Path("/mnt/other/home")
# Patterns for errors. smbprotocol has no names for some status codes.
LOCKED = "NFS4ERR_DENIED|0xc000005[45]"
READ_ONLY = "ERR_ROFS|0xc00000a2"
DISK_FULL = "0xc000007f"
# libnfs 4.0 reports every refused read or write of version 3 as EFAULT.
NFS3_IO_ERROR = "nfs3 p(read|write): Bad address"


def setUpModule():
    start_cluster()
    HOME.mkdir()
    Case.server = FileServer("/mnt/cairn", "mount2")
    unittest.addModuleCleanup(Case.server.stop)


@contextlib.contextmanager
def repeating(action):
    """Calls the action in a loop while the body runs."""
    done = threading.Event()

    def loop():
        while not done.is_set():
            action()

    with ThreadPoolExecutor() as pool:
        result = pool.submit(loop)
        try:
            yield
        finally:
            done.set()
        result.result()


def put(path, data):
    path.write_bytes(data)
    path.chmod(0o666)


class Case(unittest.TestCase):
    """Each test has a directory and a file. `local` marks their paths on the other mount."""

    def setUp(self):
        # smbprotocol would wait forever for a missing response.
        faulthandler.dump_traceback_later(3 * BOUND, exit=True)
        name = self.id().split(".")[-1]
        self.directory, self.local = f"/{name}", HOME / name
        self.file, self.local_file = f"/{name}/file", self.local / "file"
        self.local.mkdir()
        self.local.chmod(0o777)
        put(self.local_file, b"old")
        self.clients = self.nfs3, self.nfs4, self.smb = self.connect(self.server)

    def connect(self, server, user="ann"):
        clients = Nfs(server, 3, user), Nfs(server, 4, user), Smb(server, user)
        for client in clients:
            self.addCleanup(client.disconnect)
        return clients

    def second_server(self, without=()):
        server = FileServer("/mnt/second", "mount3", without)
        self.addCleanup(server.stop)
        return server

    def refused(self, reason, call, *arguments):
        self.assertRaisesRegex(REFUSED, reason, call, *arguments)


class Consistency(Case):
    def test_open_files_show_each_change(self):
        files = [client.open(self.file) for client in self.clients]
        times = set()
        for size in [5, 5, 9000, 9000, 1, 0, 60000, 4096] * 10:
            put(self.local_file, data := os.urandom(size))
            os.utime(self.local_file, (1, 1))
            for client, file in zip(self.clients, files):
                self.assertEqual((client.read(file), client.size(self.file)), (data, size), client.name)
            times.add(self.nfs4.attributes(self.file)["ctime"])
        self.assertEqual(len(times), 80, "NFS clients validate their caches with the change time")

    def test_unflushed_writes_are_visible_everywhere(self):
        clients = self.clients + self.connect(self.second_server())
        opened = [(client, client.open(self.file, writable=True)) for client in clients]
        for turn, (writer, written) in enumerate(opened * 5):
            writer.write(written, 0, data := os.urandom(100 + 1000 * turn))
            for reader, file in opened:
                self.assertEqual(reader.read(file), data, (writer.name, reader.name))
            self.assertEqual(self.local_file.read_bytes(), data)

    def test_names_show_each_change(self):
        new, times = f"{self.directory}/new", set()
        for client in self.clients * 5:
            self.refused("NOENT|NAME_NOT_FOUND", client.load, new)
            put(self.local / "new", data := os.urandom(8))
            self.assertEqual((client.names(self.directory), client.load(new)), (["file", "new"], data))
            times.add(self.nfs4.attributes(self.directory)["ctime"])
            (self.local / "new").rename(self.local_file)
            self.assertEqual((client.names(self.directory), client.load(self.file)), (["file"], data))
            times.add(self.nfs4.attributes(self.directory)["ctime"])
        self.assertEqual(len(times), 30)

    def test_a_replaced_directory_shows_its_new_files(self):
        for turn, client in enumerate(self.clients * 3):
            client.load(self.file)
            self.local.rename(f"{self.local}-{turn}")
            self.local.mkdir()
            put(self.local_file, data := os.urandom(8))
            self.assertEqual(client.load(self.file), data)

    def test_the_defaults_serve_outdated_data(self):
        without = ("Dir_Chunk", "Attr_Expiration_Time", "oplocks", "smb2 leases")
        nfs, _, smb = self.connect(self.second_server(without))
        self.assertEqual(nfs.load(self.file), b"old")
        put(self.local / "new", b"newer")
        (self.local / "new").rename(self.local_file)
        self.assertEqual(nfs.load(self.file), b"old")
        self.assertEqual(self.caching_of(smb), (True, True))

    def test_smb_clients_may_not_cache(self):
        self.assertEqual(self.caching_of(self.smb), (False, False))

    def caching_of(self, smb):
        """Returns whether the server grants an oplock, and whether it offers leases."""
        file = smb.open(self.file, oplock_level=RequestedOplockLevel.SMB2_OPLOCK_LEVEL_BATCH)
        capabilities = smb.connection.server_capabilities
        return bool(file.oplock_level), capabilities.has_flag(Capabilities.SMB2_GLOBAL_CAP_LEASING)

    def test_large_files_stay_intact_beside_listings(self):
        with repeating(lambda: run("ls", "-l", self.local, f"/mnt/cairn/home{self.directory}")):
            for writer, reader in itertools.pairwise((*self.clients, self.nfs3)):
                writer.save(path := f"{self.directory}/{writer.name}", data := os.urandom((5 << 20) + 1))
                self.assertTrue(reader.load(path) == (self.local / writer.name).read_bytes() == data, writer.name)

    def test_long_listings_are_complete(self):
        names = ["file", *(f"größe-{number:04}" for number in range(1500))]
        for name in names:
            (self.local / name).touch()
        for client in self.clients * 2:
            self.assertEqual(client.names(self.directory), names, client.name)

    def test_a_listing_beside_removals_is_complete_or_fails(self):
        names = {"file", *map(str, range(20))}
        for name in names:
            (self.local / name).touch()

        # NFS 3 has no open files, so this test keeps every version open that a client may have looked up.
        renaming, versions = threading.Lock(), collections.deque()

        def close_all_but(count):
            while len(versions) > count:
                os.close(versions.popleft())

        def replace():
            put(self.local / "temporary", b"new")
            versions.append(os.open(self.local / "temporary", os.O_RDONLY))
            with renaming:
                (self.local / "temporary").rename(self.local_file)

        self.addCleanup(close_all_but, 0)
        replace()
        with repeating(replace):
            for client in self.clients * 20:
                close_all_but(2)
                # On any file system, Samba can miss a file that is being replaced. The next test shows why.
                with renaming if client is self.smb else contextlib.nullcontext():
                    self.assertEqual(client.load(self.file), b"new")
                try:
                    self.assertLessEqual(names, set(client.names(self.directory)))
                except FileNotFoundError as error:
                    self.assertRegex(str(error), "opendir.*NFS[34]ERR_NOENT")

    def test_samba_treats_a_file_without_links_as_missing(self):
        # Samba opens a name, and then reads the link count, which is 0 after a replacement between the two calls.
        # A bind mount keeps a local file in that state.
        path = f"/mnt/cairn/home{self.file}"
        self.server.run("tee", "/run/bound", stdin="bound")
        self.server.run("mount", "--bind", "/run/bound", path)
        self.addCleanup(self.server.run, "umount", "--lazy", path)
        self.assertEqual(self.smb.load(self.file), b"bound")
        self.server.run("rm", "/run/bound")
        self.assertEqual(self.server.run("cat", path), "bound")
        self.refused("NAME_NOT_FOUND", self.smb.load, self.file)

    def test_everyday_smb_commands(self):
        commands = "mkdir new; rename new named; put /etc/passwd named/a; put /etc/group named/a; scopy named/a copy"
        self.server.smbclient(f"cd {self.directory}; {commands}; del file; utimes copy -1 -1 2020:01:01-05:00:00 -1")
        self.assertEqual(sorted(os.listdir(self.local)), ["copy", "named"])
        self.assertEqual((self.local / "copy").read_text(), Path("/etc/group").read_text())
        self.assertEqual((self.local / "copy").stat().st_mtime, 1577836800)

    def test_there_are_no_streams(self):
        self.refused("OBJECT_NAME_(INVALID|NOT_FOUND)", self.smb.save, f"{self.file}:stream", b"new")

    def test_a_read_beside_truncations_invents_no_zeros(self):
        # The file server creates the file, because one that another mount has just changed bypasses the page cache.
        self.nfs3.save(path := f"{self.directory}/resized", b"x" * 10)
        seen = collections.Counter()

        def read(client, file):
            data = client.read(file)
            seen[len(data), data.count(0)] += 1

        with contextlib.ExitStack() as stack:
            for client in (*self.clients, Nfs(self.server, 3), Nfs(self.server, 4)):
                stack.enter_context(repeating(functools.partial(read, client, client.open(path))))
            writer = stack.enter_context((self.local / "resized").open("r+b"))
            for _ in range(1000):
                os.pwrite(writer.fileno(), b"x" * 9000, 0)
                writer.truncate(10)
        self.assertEqual(set(seen), {(10, 0), (9000, 0)}, seen)

    def test_a_removed_file_stays_open_in_ganesha(self):
        self.nfs3.load(self.file)
        file = self.nfs3.open(self.file)
        self.local_file.unlink()
        self.assertEqual(self.nfs3.read(file), b"old")
        self.refused("NOENT", self.nfs3.load, self.file)

    def test_a_handle_of_nfs_3_outlasts_a_replacement_only_if_the_file_is_open(self):
        server, other = self.second_server(), self.local / "other"
        put(other, b"other")
        kept, lost = (Nfs(server, 3).open(f"{self.directory}/{name}") for name in ("file", "other"))
        # Ganesha then has neither file open, as between a lookup and the first use of its handle.
        server.kill("ganesha")
        server.start_ganesha()
        with self.local_file.open():
            for path in (self.local_file, other):
                put(self.local / "temporary", b"new")
                (self.local / "temporary").rename(path)
            run("sync", self.local)
            wait_until("the deletion of the closed file", lambda: int(os.getxattr(self.local, "cairn.rinodes")) == 3)
            self.refused("STALE", Nfs(server, 3).attributes, lost)
            self.assertEqual(Nfs(server, 3).read(kept), b"old")

    def test_only_smb_ignores_case(self):
        self.assertEqual(self.smb.load(f"{self.directory}/FILE"), b"old")
        self.refused("NOENT", self.nfs4.load, f"{self.directory}/FILE")
        put(self.local / "FILE", b"upper")
        for client in self.clients:
            self.assertEqual(client.names(self.directory), ["FILE", "file"])
            self.assertEqual((client.load(f"{self.directory}/FILE"), client.load(self.file)), (b"upper", b"old"))

    def test_notifications_omit_other_mounts(self):
        watcher = FileSystemWatcher(self.smb.open(self.directory))
        watcher.start(CompletionFilter.FILE_NOTIFY_CHANGE_FILE_NAME)
        # Samba registers the watch in the background. Each local change is preceded by one on the other mount.
        numbers = itertools.count()

        def change():
            (self.local / f"other-{next(numbers)}").touch()
            self.nfs4.save(f"{self.directory}/nfs-{next(numbers)}", b"")

        with repeating(change):
            self.assertTrue(watcher.response_event.wait(BOUND))
        change()
        watcher = FileSystemWatcher(watcher.open)
        watcher.start(CompletionFilter.FILE_NOTIFY_CHANGE_FILE_NAME)
        self.assertTrue(watcher.response_event.wait(BOUND))
        self.assertEqual({event["file_name"].get_value().split("-")[0] for event in watcher.result}, {"nfs"})


class Locks(Case):
    def test_range_locks_apply_everywhere(self):
        kinds = itertools.product((self.server, self.second_server()), (1, 2))
        for turn, pair in enumerate(itertools.permutations(kinds, 2)):
            # libnfs 4.0 sends wrong sequence numbers after a lock, so each pair gets new connections.
            holder, rival = (self.connect(server)[protocol] for server, protocol in pair)
            put(self.local / str(turn), b"old")
            held, wanted = (client.open(f"{self.directory}/{turn}", writable=True) for client in (holder, rival))
            with (self.local / str(turn)).open("r+") as local:
                holder.lock(held)
                self.refused(LOCKED, rival.lock, wanted)
                self.assertRaises(BlockingIOError, fcntl.lockf, local, fcntl.LOCK_EX | fcntl.LOCK_NB)
                fcntl.flock(local, fcntl.LOCK_EX | fcntl.LOCK_NB)
                holder.unlock(held)
                fcntl.lockf(local, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def test_locks_of_a_mount_apply_to_both_protocols(self):
        nfs, smb = (client.open(self.file, writable=True) for client in (self.nfs4, self.smb))
        with self.local_file.open("r+") as local:
            fcntl.lockf(local, fcntl.LOCK_EX)
            self.refused(LOCKED, self.nfs4.lock, nfs)
            self.refused(LOCKED, self.smb.lock, smb)
            self.refused(LOCKED, self.smb.read, smb)
            self.assertEqual(self.nfs4.read(nfs), b"old")
        self.smb.lock(smb)
        put(self.local_file, b"new")
        self.assertEqual(self.smb.read(smb), b"new")

    def test_share_modes_apply_within_one_samba(self):
        self.smb.open(self.file, writable=True, share=0)
        self.refused("SHARING_VIOLATION", self.connect(self.server)[2].load, self.file)
        put(self.local_file, b"new")
        for client in (self.nfs4, self.connect(self.second_server())[2]):
            self.assertEqual(client.load(self.file), b"new")


class Access(Case):
    def test_owners_and_modes_apply(self):
        for ann, bob in zip(self.clients, self.connect(self.server, "bob")):
            ann.save(path := f"{self.directory}/{ann.name}", b"private")
            self.assertEqual((self.local / ann.name).stat().st_uid, USERS["ann"])
            (self.local / ann.name).chmod(0o644)
            self.assertEqual(bob.load(path), b"private")
            (self.local / ann.name).chmod(0o600)
            self.refused("ACCES", bob.load, path)
        self.refused("ACCES", Nfs(self.server, 4, "root").load, path)

    def test_only_samba_applies_acls(self):
        cases = (("u:ann:-", 0, False), ("u:ann:rw,o::-", 0, True), ("u:bob:rw,g::-,o::-", USERS["ann"], False))
        for number, (acl, group, allows) in enumerate(cases):
            put(local := self.local / str(number), b"old")
            os.chown(local, 0, group)
            run("setfacl", "-m", acl, local)
            for client in self.connect(self.server):
                if allows == (client.name == "smb"):
                    self.assertEqual(client.load(f"{self.directory}/{number}"), b"old")
                else:
                    self.refused("ACCES", client.load, f"{self.directory}/{number}")

    def test_quotas_apply(self):
        cairnctl("quota", "set", f"/home{self.directory}", "--bytes", "1M")

        def fill(client):
            file = client.create(f"{self.directory}/{client.name}")
            for offset in range(0, 2 << 20, PIECE):
                client.write(file, offset, os.urandom(PIECE))
                client.flush(file)

        for client in self.clients:
            self.refused(f"{NFS3_IO_ERROR}|DQUOT|{DISK_FULL}", fill, client)
            os.truncate(self.local / client.name, 0)
        self.assertIn("1024 blocks of size 1024", self.server.smbclient(f"cd {self.directory}; ls"))
        self.assertGreater(self.nfs4.capacity(self.directory), 1 << 20)

    def granted(self, *grant):
        cairnctl("grant", "add", "mount3", *grant)
        self.addCleanup(cairnctl, "grant", "add", "mount3", "--folder", "//", "--read-write", "--users", "all")
        return self.second_server()

    def test_a_read_only_grant_applies(self):
        for client in self.connect(self.granted("--read-only")):
            self.assertEqual(client.load(self.file), b"old")
            self.refused(READ_ONLY, client.save, f"{self.directory}/new", b"new")

    def test_a_granted_directory_shows_its_quota(self):
        (self.local / "home").mkdir()
        put(self.local / "home/inner", b"inner")
        cairnctl("quota", "set", f"/home{self.directory}", "--bytes", "1M")
        clients = self.connect(self.granted("--folder", f"/home{self.directory}"))
        self.assertEqual([client.load("/inner") for client in clients], [b"inner"] * 3)
        self.assertEqual(clients[1].capacity("/"), 1 << 20)

    def test_a_grant_without_root_works(self):
        for client in self.connect(self.granted("--squash-root")):
            client.save(path := f"{self.directory}/{client.name}", b"new")
            (self.local / client.name).chmod(0o600)
            self.assertEqual((client.load(path), (self.local / client.name).stat().st_uid), (b"new", USERS["ann"]))

    def test_a_handle_reaches_beyond_the_export(self):
        file = self.nfs3.open(self.file)
        put(self.local_file.rename(HOME.parent / "outside"), b"outside")
        self.assertEqual(self.nfs3.read(file), b"outside")


class Snapshots(Case):
    def names(self, directory=""):
        path = Path(f"/mnt/cairn/home{directory}/.snapshots")
        return set(os.listdir(path)) if path.exists() else set()

    def take(self, *command, directory=""):
        """Runs a command that makes a snapshot, and returns its name once the file server sees it."""
        before, second = self.names(directory), int(time.time())
        wait_until("a new second for the name", lambda: int(time.time()) > second)
        run("sync", self.local)
        cairnctl(*command)
        wait_until("the snapshot", lambda: self.names(directory) - before)
        (name,) = self.names(directory) - before
        return name

    def versions(self, path):
        return re.findall("^@GMT-.*", self.server.smbclient(f"allinfo {path}"), re.MULTILINE)

    def token(self, name):
        return time.strftime("@GMT-%Y.%m.%d-%H.%M.%S", time.strptime(name, "%Y-%m-%d_%H%M%S"))

    def previous(self, name):
        self.server.smbclient(f"get {self.token(name)}{self.file} /mnt/fetched")
        return Path("/mnt/fetched").read_bytes()

    def test_previous_versions(self):
        contents = {}
        for line in block("On the administrator's machine").splitlines():
            put(self.local_file, line.encode())
            contents[self.take(*line.split()[1:])] = line.encode()
            if "schedule" in line:
                cairnctl("snapshot", "schedule", "/home", "--off")
        scheduled, manual, named = contents
        put(self.local_file, b"live")
        self.assertEqual(self.versions(self.file), [self.token(manual), self.token(scheduled)])
        for name in (scheduled, manual):
            self.assertEqual(self.previous(name), contents[name])
        self.assertRaisesRegex(AssertionError, "NOT_FOUND", self.previous, "2001-01-01_000000")
        for client in self.clients:
            self.assertNotIn(".snapshots", client.names("/"))
            self.assertEqual(client.names("/.snapshots"), sorted(contents))
            self.assertEqual({name: client.load(f"/.snapshots/{name}{self.file}") for name in contents}, contents)
            self.refused(READ_ONLY, client.save, f"/.snapshots/{named}{self.directory}/new", b"new")
        self.local_file.unlink()
        self.assertEqual(self.previous(manual), contents[manual])
        self.assertIn(" file ", self.server.smbclient(f"ls {self.token(manual)}{self.directory}/*"))

        put(self.local_file, b"inner")
        inner = self.take("snapshot", "create", f"/home{self.directory}", directory=self.directory)
        put(self.local_file, b"live")
        self.assertEqual((self.versions(self.file), self.previous(inner)), ([self.token(inner)], b"inner"))

    def test_a_handle_never_leads_to_another_snapshot(self):
        for name in ("a", "b"):
            put(self.local_file, name.encode())
            cairnctl("snapshot", "create", f"/home{self.directory}", name)
        server = self.second_server()
        nfs = Nfs(server, 3)
        file = nfs.open(f"{self.directory}/.snapshots/a/file")
        self.assertEqual(nfs.read(file), b"a")
        server.crash()
        server.start()
        nfs = Nfs(server, 3)
        self.assertEqual(nfs.load(f"{self.directory}/.snapshots/b/file"), b"b")
        self.refused("STALE", nfs.attributes, file)
        self.assertEqual(nfs.load(f"{self.directory}/.snapshots/a/file"), b"a")


class Failures(Case):
    def test_handles_survive_restarts(self):
        server = self.second_server()
        three, four = (Nfs(server, version).open(self.file) for version in (3, 4))
        attributes, device = Nfs(server, 4).attributes(four), os.stat(server.mount_point).st_dev

        def check(server):
            self.assertEqual((Nfs(server, 3).read(three), Nfs(server, 4).attributes(four)), (b"old", attributes))

        server.kill("ganesha")
        server.start_ganesha()
        check(server)
        # This descriptor keeps the old device number in use.
        self.addCleanup(os.close, os.open(server.mount_point, os.O_PATH))
        server.crash()
        server.start()
        self.assertNotEqual(os.stat(server.mount_point).st_dev, device)
        check(server)
        check(self.server)

    def test_open_files_survive_a_new_client(self):
        opened = [(client, client.open(self.file, writable=True)) for client in self.clients]
        self.nfs4.lock(opened[1][1])
        run("cairn-mount", "--reload", "/mnt/cairn")
        self.refused(LOCKED, self.smb.lock, opened[2][1])
        self.nfs4.unlock(opened[1][1])
        put(self.local_file, b"new")
        self.assertEqual([client.read(file) for client, file in opened], [b"new"] * 3)

    def test_acknowledged_changes_survive_a_crash(self):
        server = self.second_server()
        for index in range(3):
            client = self.connect(server)[index]
            file = client.create(f"{self.directory}/{client.name}")
            client.write(file, 0, data := os.urandom(PIECE))
            client.flush(file)
            server.crash()
            server.start()
            self.assertEqual((self.local / client.name).read_bytes(), data)
        nfs = Nfs(server, 4)
        for number in range(50):
            nfs.call("mkdir", f"{self.directory}/{number}")
        nfs.call("rename", self.file, f"{self.directory}/renamed")
        server.crash()
        server.start()
        self.assertEqual(set(os.listdir(self.local)), {"nfs3", "nfs4", "smb", "renamed", *map(str, range(50))})

    def test_a_restart_of_ganesha_frees_its_locks(self):
        server = self.second_server()
        nfs = Nfs(server, 4)
        nfs.lock(nfs.open(self.file, writable=True))
        file = self.smb.open(self.file, writable=True)
        self.refused(LOCKED, self.smb.lock, file)
        server.kill("ganesha")
        server.start_ganesha()
        self.smb.lock(file)

    def test_a_flush_reports_lost_writes(self):
        server = self.second_server()
        self.addCleanup(cairnctl, "grant", "add", "mount3", "--folder", "//", "--read-write", "--users", "all")
        opened = {client: client.create(f"{self.directory}/{client.name}") for client in self.connect(server)}
        for client, file in opened.items():
            client.write(file, 0, b"old")
            client.flush(file)
        # A new grant ends the session. The writes are lost unless the client has stored them in the meantime.
        for client, file in opened.items():
            client.write(file, 0, b"new")
        cairnctl("grant", "add", "mount3", "--users", "0-70000")
        wait_until("a new session", lambda: "continuing with a new session" in server.log("client").read_text())
        for client, file in opened.items():
            stored = (self.local / client.name).read_bytes()
            if stored != b"new":
                self.refused("ERR_IO|0xc0000185", client.flush, file)
            self.assertEqual(client.read(file), stored)

    def test_an_outage_gives_errors_and_then_ends(self):
        opened = {}
        for client in self.clients:
            put(self.local / client.name, b"old")
            opened[client] = client.open(f"{self.directory}/{client.name}")
            self.assertEqual(client.read(opened[client]), b"old")
            put(self.local / client.name, b"new")
        run("sync", self.local)
        leader = int((DATA / "run/meta1.pid").read_text())
        os.kill(leader, signal.SIGSTOP)
        try:
            with ThreadPoolExecutor() as pool:
                reads = [pool.submit(client.read, file) for client, file in opened.items()]
        finally:
            os.kill(leader, signal.SIGCONT)
        for read, reason in zip(reads, (NFS3_IO_ERROR, "NFS4ERR_DELAY", "IO_TIMEOUT")):
            self.refused(reason, read.result)
        self.assertEqual([client.read(file) for client, file in opened.items()], [b"new"] * 3)


if __name__ == "__main__":
    outcome = unittest.main(exit=False).result
    if not (outcome.wasSuccessful() and outcome.testsRun):
        sys.exit(run("tail", "-n", "20", *sorted(LOGS.iterdir())))
