"""Which directories are objects, and which of them a DELETE or a PUT removes."""

import os
import random
import subprocess

from support import MIB, S3, SECOND, BucketTest, cairnctl, client, new_key, unique


def setfacl(path, *arguments):
    subprocess.run(["setfacl", *arguments, path], check=True)


class Directories(BucketTest):
    def delete(self, *keys):
        for key in keys:
            S3.delete_object(**self.at(key))

    def protections(self):
        """Returns ways to protect a directory. Each takes its path on the mount and its path in the cluster."""
        return {
            "mode": lambda path, _: path.chmod(0o700),
            "sticky": lambda path, _: path.chmod(0o1777),
            "acl": lambda path, _: setfacl(path, "-m", "u:1001:-"),
            "default": lambda path, _: setfacl(path, "-d", "-m", "o::-"),
            "quota": lambda _, inside: cairnctl("quota", "set", inside, "--bytes", "1M"),
            "snapshot": lambda _, inside: cairnctl("snapshot", "create", inside, "one"),
            "class": lambda _, inside: cairnctl("class", "set", inside, "1"),
            "bucket": lambda _, inside: cairnctl("s3", "bucket", "add", unique(), inside),
            "key": lambda _, inside: new_key("--user", "1001", "--folder", inside),
        }

    def test_a_directory_is_an_object_only_if_it_is_empty_or_was_uploaded(self):
        (self.directory / "mounted").mkdir()
        self.put("uploaded/", b"")
        self.head("mounted/")
        for name in "mounted", "uploaded":
            (self.directory / name / "k").touch()
        self.refused("404", self.head, "mounted/")
        self.delete("mounted/")
        self.assertEqual(self.keys(), ["mounted/k", "uploaded/", "uploaded/k"])
        self.delete("mounted/k", "uploaded/k")
        self.assertEqual(os.listdir(self.directory), ["uploaded"])

    def test_s3fs_fuse_gets_an_object_for_every_directory(self):
        s3fs = client(user_agent="s3fs/1.97")
        (self.directory / "a").mkdir()
        self.put("a/b/k")
        self.assertEqual((self.keys(s3fs), self.keys()), (["a/", "a/b/", "a/b/k"], ["a/b/k"]))
        for key, left in ("a/b/k", ["a/b/"]), ("a/b/", ["a/"]), ("a/", []):
            self.head(key, s3fs)
            s3fs.delete_object(**self.at(key))
            self.assertEqual(self.keys(), left)

    def test_an_upload_replaces_directories_that_hold_nothing(self):
        for number, (body, more) in enumerate(
            [(b"data", {}), (bytes(MIB), {}), (b"data", {"IfNoneMatch": "*"}), (b"data", {"IfNoneMatch": '"other"'})]
        ):
            (self.directory / f"c/{number}/0/0").mkdir(parents=True)
            self.refused("NoSuchKey", self.put, f"c/{number}", IfMatch="*")
            self.put(f"c/{number}", body, **more)
            self.assertTrue((self.directory / f"c/{number}").read_bytes() == body)
        self.put("uploaded/", b"")
        for name in "holds-uploaded", "holds-file", "holds-link":
            (self.directory / name / "empty").mkdir(parents=True)
        self.put("holds-uploaded/inner/", b"")
        (self.directory / "holds-file/k").touch()
        (self.directory / "holds-link/k").symlink_to("empty")
        before = self.keys()
        for name in "uploaded", "holds-uploaded", "holds-file", "holds-link":
            self.refused("PathConflict", self.put, name)
            self.refused("PathConflict", self.put, name, IfNoneMatch="*")
        self.assertEqual(self.keys(), before)

    def test_deleting_the_listed_keys_in_any_order_empties_a_tree_of_a_mount(self):
        for seed, umask in enumerate((0o022, 0o002, 0o022, 0o022)):
            self.addCleanup(os.umask, os.umask(umask))
            for path in ("a/b/c/d", "a/b/empty", "e"):
                (self.directory / path).mkdir(parents=True)
            (self.directory / "a/b/c/d/file").touch()
            self.put("a/b/uploaded/k")
            keys = self.keys()
            self.assertEqual(keys, ["a/b/c/d/file", "a/b/empty/", "a/b/uploaded/k", "e/"])
            if seed < 3:
                random.Random(seed).shuffle(keys)
                self.delete(*keys)
            else:
                SECOND.delete_objects(Bucket=self.bucket, Delete={"Objects": [{"Key": key} for key in keys]})
            self.assertEqual(os.listdir(self.directory), [])

    def test_no_deletion_removes_a_directory_with_a_setting(self):
        for name, protect in self.protections().items():
            for origin in ("mount", "upload"):
                with self.subTest(name=name, origin=origin):
                    top = f"{name}-{origin}"
                    path = self.directory / top
                    if origin == "mount":
                        path.mkdir()
                    self.put(f"{top}/sub/k")
                    protect(path, f"/{self.bucket}/{top}")
                    self.delete(*self.keys(Prefix=top))
                    self.assertEqual(self.keys(Prefix=top), [f"{top}/"])
                    self.refused("DirectoryProtected", self.delete, f"{top}/")
                    self.refused("PathConflict", self.put, top)
                    self.assertEqual(os.listdir(path), [])
        self.assertIn(f"/{self.bucket}/quota-upload", cairnctl("quota", "list"))

    def test_a_changed_directory_outlasts_its_last_object(self):
        changes = {
            "owner": lambda path: os.chown(path, 1001, 1001),
            "attribute": lambda path: os.setxattr(path, "user.note", b"keep"),
        }
        for name, change in changes.items():
            self.put(f"{name}/k")
            change(self.directory / name)
            self.delete(f"{name}/k")
            self.assertEqual(self.keys(), [f"{name}/"])
            self.refused("PathConflict", self.put, name)
            self.delete(f"{name}/")
        self.assertEqual(self.keys(), [])

    def test_a_directory_of_another_user_goes_if_that_user_can_make_it_again(self):
        self.directory.chmod(0o777)
        (self.directory / "d").mkdir()
        os.chown(self.directory / "d", 1001, 1001)
        self.put("d/k")
        self.delete("d/k")
        self.assertEqual(os.listdir(self.directory), [])

    def test_a_directory_stays_if_it_is_narrower_than_what_it_would_inherit(self):
        shared = ("-m", "d:u:1001:rwx,d:o::-")
        narrowings = {
            "group": (0o755, shared, lambda path: os.chown(path, 0, 50)),
            "no-acl": (0o755, shared, lambda path: os.removexattr(path, "system.posix_acl_access")),
            "not-the-acl-of-the-parent": (0o750, ("-m", "u:1001:rx"), lambda path: path.chmod(0o750)),
            "search-only": (0o711, (), lambda path: path.chmod(0o711)),
        }
        for name, (mode, acl, narrow) in narrowings.items():
            with self.subTest(name=name):
                (self.directory / name).mkdir(mode)
                if acl:
                    setfacl(self.directory / name, *acl)
                (self.directory / name / "d").mkdir()
                narrow(self.directory / name / "d")
                self.put(f"{name}/d/k")
                self.delete(f"{name}/d/k")
                self.refused("DirectoryProtected", self.delete, f"{name}/d/")

    def test_inherited_permissions_are_no_setting(self):
        os.chown(self.directory, 0, 50)
        self.directory.chmod(0o2770)
        setfacl(self.directory, "-d", "-m", "u:1001:rwx")
        (self.directory / "a/b").mkdir(parents=True)
        self.put("a/b/c/k")
        self.put("d/k")
        self.delete(*self.keys())
        self.assertEqual(os.listdir(self.directory), [])

    def test_a_private_directory_stands_in_for_equal_ones_below_it(self):
        for path in ("a", "a/b"):
            (self.directory / path).mkdir(mode=0o700)
        self.delete("a/b/")
        self.assertEqual((self.keys(), os.listdir(self.directory / "a")), (["a/"], []))

    def test_a_bucket_goes_with_up_to_1000_directories_that_hold_nothing(self):
        (self.directory / "a/b").mkdir(parents=True)
        (self.directory / "c").mkdir()
        for add, remove in (
            (lambda: self.put("a/k"), lambda: self.delete("a/k")),
            (lambda: self.put("a/d/", b""), lambda: self.delete("a/d/")),
            (lambda: (self.directory / "a").chmod(0o700), lambda: (self.directory / "a").chmod(0o755)),
        ):
            add()
            self.refused("BucketNotEmpty", S3.delete_bucket, Bucket=self.bucket)
            remove()
            self.assertEqual(self.keys(), ["a/b/", "c/"])
        for number in range(998):
            (self.directory / f"c/{number}").mkdir()
        self.refused("BucketNotEmpty", S3.delete_bucket, Bucket=self.bucket)
        (self.directory / "c/0").rmdir()
        S3.delete_bucket(Bucket=self.bucket)
        self.assertFalse(self.directory.exists())

    def test_a_bucket_with_a_quota_or_snapshots_stays(self):
        for name in ("quota", "snapshot"):
            self.setUp()
            self.protections()[name](self.directory, f"/{self.bucket}")
            self.refused("DirectoryProtected", S3.delete_bucket, Bucket=self.bucket)
            S3.head_bucket(Bucket=self.bucket)
