"""An NFS client and an SMB client with the same methods. Neither caches anything, so every call reaches the server."""

import ctypes
import os
import uuid
from ctypes import POINTER, byref, c_char_p, c_uint64, c_void_p

from servers import ADDRESS, BOUND, PASSWORD, USERS
from smbprotocol import open as smb
from smbprotocol.connection import Connection
from smbprotocol.exceptions import EndOfFile, NoMoreFiles, SMBResponseException
from smbprotocol.file_info import FileInformationClass
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

# The errors with which a server refuses a request.
REFUSED = (OSError, SMBResponseException)
# The largest read or write.
PIECE = 65536
NFS4_F_TLOCK, NFS4_F_ULOCK = 1, 2


class Entry(ctypes.Structure):
    """The start of `struct nfsdirent`."""

    _fields_ = (("next", c_void_p), ("name", c_char_p))


libnfs = ctypes.CDLL("libnfs.so.13")
libnfs.nfs_init_context.restype = c_void_p
libnfs.nfs_get_error.restype = c_char_p
libnfs.nfs_readdir.restype = POINTER(Entry)


class Client:
    def load(self, path):
        file, data = self.open(path), b""
        while piece := self.read(file, len(data)):
            data += piece
        self.close(file)
        return data

    def save(self, path, data):
        file = self.create(path)
        for offset in range(0, len(data), PIECE):
            self.write(file, offset, data[offset : offset + PIECE])
        self.close(file)


class Nfs(Client):
    def __init__(self, server, version, user="ann"):
        self.name, self.context = f"nfs{version}", c_void_p(libnfs.nfs_init_context())
        # libnfs 4.0 cannot encode a request of version 4 that exceeds 4 KiB.
        self.largest_write = 3500 if version == 4 else PIECE
        uid = {"root": 0, **USERS}[user]
        settings = {"version": version, "uid": uid, "gid": uid, "dircache": 0, "autoreconnect": 0}
        for setting, value in settings.items():
            getattr(libnfs, f"nfs_set_{setting}")(self.context, value)
        libnfs.nfs_set_timeout(self.context, BOUND * 1000)
        libnfs.nfs4_set_client_name(self.context, uuid.uuid4().hex.encode())
        with server.network():
            self.call("mount", ADDRESS, "/home")

    def call(self, function, *arguments):
        arguments = [argument.encode() if isinstance(argument, str) else argument for argument in arguments]
        result = getattr(libnfs, f"nfs_{function}")(self.context, *arguments)
        if result < 0:
            detail = libnfs.nfs_get_error(self.context)
            raise OSError(-result, f"{self.name} {function}: {os.strerror(-result)}: {detail}")
        return result

    def disconnect(self):
        libnfs.nfs_destroy_context(self.context)

    def open(self, path, writable=False):
        self.call("open", path, os.O_RDWR if writable else os.O_RDONLY, byref(file := c_void_p()))
        return file

    def create(self, path):
        self.call("create", path, os.O_RDWR, 0o644, byref(file := c_void_p()))
        return file

    def close(self, file):
        self.call("close", file)

    def read(self, file, offset=0):
        buffer = ctypes.create_string_buffer(PIECE)
        length = self.call("pread", file, c_uint64(offset), c_uint64(PIECE), buffer)
        return buffer.raw[:length]

    def write(self, file, offset, data):
        for start in range(0, len(data), self.largest_write):
            piece = data[start : start + self.largest_write]
            assert self.call("pwrite", file, c_uint64(offset + start), c_uint64(len(piece)), piece) == len(piece)

    def flush(self, file):
        self.call("fsync", file)

    def lock(self, file):
        self.call("lockf", file, NFS4_F_TLOCK, c_uint64(1))

    def unlock(self, file):
        self.call("lockf", file, NFS4_F_ULOCK, c_uint64(1))

    def attributes(self, file):
        """Takes a path or a file handle, and returns some fields of `struct nfs_stat_64`."""
        self.call("stat64" if isinstance(file, str) else "fstat64", file, fields := (c_uint64 * 17)())
        return {"fsid": fields[0], "inode": fields[1], "size": fields[7], "ctime": (fields[12], fields[15])}

    def size(self, path):
        return self.attributes(path)["size"]

    def capacity(self, path):
        self.call("statvfs64", path, fields := (c_uint64 * 11)())
        _, block_size, blocks, *_ = fields
        return block_size * blocks

    def names(self, path):
        self.call("opendir", path, byref(directory := c_void_p()))
        names = []
        while entry := libnfs.nfs_readdir(self.context, directory):
            names.append(entry.contents.name.decode())
        libnfs.nfs_closedir(self.context, directory)
        return sorted(name for name in names if name not in (".", ".."))


class Smb(Client):
    name = "smb"
    READ, WRITE = smb.FilePipePrinterAccessMask.GENERIC_READ, smb.FilePipePrinterAccessMask.GENERIC_WRITE
    SHARED = smb.ShareAccess.FILE_SHARE_READ | smb.ShareAccess.FILE_SHARE_WRITE | smb.ShareAccess.FILE_SHARE_DELETE

    def __init__(self, server, user="ann"):
        self.connection = Connection(uuid.uuid4(), ADDRESS)
        with server.network():
            self.connection.connect()
        session = Session(self.connection, user, PASSWORD, require_encryption=False, auth_protocol="ntlm")
        session.connect()
        self.tree = TreeConnect(session, rf"\\{ADDRESS}\home")
        self.tree.connect()

    def disconnect(self):
        self.connection.disconnect(close=False)

    def open(self, path, writable=False, share=SHARED, disposition=smb.CreateDisposition.FILE_OPEN, **options):
        file = smb.Open(self.tree, path.strip("/").replace("/", "\\"))
        access = self.READ | (self.WRITE if writable else 0)
        file.create(smb.ImpersonationLevel.Impersonation, access, 0, share, disposition, 0, **options)
        return file

    def create(self, path):
        return self.open(path, writable=True, disposition=smb.CreateDisposition.FILE_OVERWRITE_IF)

    def close(self, file):
        file.close()

    def read(self, file, offset=0):
        try:
            return file.read(offset, PIECE)
        except EndOfFile:
            return b""

    def write(self, file, offset, data):
        assert file.write(data, offset) == len(data)

    def flush(self, file):
        file.flush()

    def lock(self, file):
        self.set_lock(file, smb.LockFlags.SMB2_LOCKFLAG_EXCLUSIVE_LOCK | smb.LockFlags.SMB2_LOCKFLAG_FAIL_IMMEDIATELY)

    def unlock(self, file):
        self.set_lock(file, smb.LockFlags.SMB2_LOCKFLAG_UNLOCK)

    def set_lock(self, file, flags):
        element = smb.SMB2LockElement()
        element["offset"], element["length"], element["flags"] = 0, 1, flags
        file.lock([element])

    def size(self, path):
        file = self.open(path)
        size = file.end_of_file
        file.close()
        return size

    def names(self, path):
        directory, names = self.open(path), []
        try:
            while True:
                entries = directory.query_directory("*", FileInformationClass.FILE_NAMES_INFORMATION)
                names += [entry["file_name"].get_value().decode("utf-16-le") for entry in entries]
        except NoMoreFiles:
            directory.close()
        return sorted(name for name in names if name not in (".", ".."))
