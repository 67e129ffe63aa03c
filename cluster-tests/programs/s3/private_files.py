"""A replacement or a copy is never more readable than its original."""

import os
import subprocess

from botocore.exceptions import ClientError
from support import MIB, S3, BucketTest, cairnctl, client, new_key, unique

ANN = client(key=new_key("--user", "1001:50", "--groups", "60", "--folder", "/"))
# Ann's new files have Bob's group.
OTHERS = {
    name: client(key=new_key("--user", user, "--folder", "/"))
    for name, user in (("bob", "1002:50"), ("cyd", "1003:60"), ("dan", "1004:70"))
}
EVERYBODY = "bob cyd dan"
# Data of the first size is published together with its file, and other data is staged in a file without a name.
DATA = (b"small", os.urandom(100_000))


def protect(path, mode, gid=50, acl=""):
    os.chown(path, 1001, gid)
    path.chmod(mode)
    if acl:
        subprocess.run(["setfacl", "-m", acl, path], check=True)


def permissions(path):
    found = path.stat()
    return found.st_uid, found.st_gid, oct(found.st_mode), subprocess.check_output(["getfacl", "-cnp", path])


class PrivateFiles(BucketTest):
    def setUp(self):
        super().setUp()
        protect(self.directory, 0o755)

    def file(self, key, *settings, data=DATA[0]):
        (self.directory / key).write_bytes(data)
        protect(self.directory / key, *settings)

    def folder(self, name, *settings):
        (self.directory / name).mkdir()
        protect(self.directory / name, *settings)

    def readers(self, key):
        def reads(s3):
            try:
                return self.get(key, s3) == self.get(key, ANN)
            except ClientError as error:
                self.assertEqual(error.response["Error"]["Code"], "AccessDenied")
                return False

        return " ".join(name for name, s3 in OTHERS.items() if reads(s3))

    def start(self, key, *pieces):
        """Makes a part of each piece, which is data or the key of a source. Returns the arguments of the completion."""
        upload, parts = {**self.at(key), "UploadId": ANN.create_multipart_upload(**self.at(key))["UploadId"]}, []
        for number, piece in enumerate(pieces, 1):
            if isinstance(piece, bytes):
                part = ANN.upload_part(**upload, PartNumber=number, Body=piece)
            else:
                part = ANN.upload_part_copy(**upload, PartNumber=number, CopySource=self.at(piece))["CopyPartResult"]
            parts.append({"PartNumber": number, "ETag": part["ETag"]})
        return {**upload, "MultipartUpload": {"Parts": parts}}

    def copy_whole(self, source, key):
        ANN.copy_object(**self.at(key), CopySource=self.at(source))

    def copy_in_parts(self, source, key):
        ANN.complete_multipart_upload(**self.start(key, source))

    def copies_are_read_by(self, readers, source, prefix="", replaced=None):
        for copy in (self.copy_whole, self.copy_in_parts):
            key = prefix + unique()
            if replaced:
                self.file(key, *replaced)
            copy(source, key)
            self.assertEqual(self.readers(key), readers, (copy.__name__, source, key, replaced))

    def test_a_replacement_keeps_the_permissions(self):
        self.file("public", 0o644)
        self.folder("d", 0o755, 50, "d:u:1002:rw")
        for settings in ((0o600,), (0o750, 60), (0o600, 50, "u:1004:r")):
            for replace in (
                *(lambda key, data=data: self.put(key, data, ANN) for data in DATA),
                lambda key: ANN.complete_multipart_upload(**self.start(key, b"part")),
                lambda key: self.copy_whole("public", key),
                lambda key: self.copy_in_parts(key, key),
                lambda key: ANN.copy_object(**self.at(key), CopySource=self.at(key), MetadataDirective="REPLACE"),
            ):
                key = unique()
                self.file(key, *settings)
                path = (self.directory / key).rename(self.directory / "d" / key)
                before = permissions(path)
                replace(f"d/{key}")
                self.assertEqual(permissions(path), before)

    def test_a_replacement_of_a_link_is_private(self):
        self.file("target", 0o600)
        self.folder("d", 0o755, 50, "d:u:1002:rw")
        for number, data in enumerate(DATA):
            (self.directory / f"d/{number}").symlink_to("../target")
            self.put(f"d/{number}", data, ANN)
            self.assertEqual((self.readers(f"d/{number}"), self.get(f"d/{number}", ANN)), ("", data))

    def test_data_is_private_until_it_is_published(self):
        """A large part keeps the mode of its unnamed file, which a mount cannot see."""
        upload = self.directory / ".cairn-uploads" / self.start("parts", *DATA)["UploadId"]
        self.assertEqual([part.stat().st_mode & 0o777 for part in upload.iterdir()], [0o600, 0o600])
        self.folder("shared", 0o755, 50, "d:u:1004:-")
        for data in DATA:
            for key, readers in ((unique(), EVERYBODY), (f"shared/{unique()}", "bob cyd")):
                self.put(key, data, ANN)
                self.assertEqual(self.readers(key), readers)

    def test_a_copy_has_no_reader_that_its_source_lacks(self):
        self.folder("team", 0o2755, 60)
        self.folder("shared", 0o755, 50, "d:u:1004:r")
        for settings, at_top, in_team, in_shared in (
            ((0o644, 60), EVERYBODY, EVERYBODY, EVERYBODY),
            ((0o600,), "", "", ""),
            ((0o640,), "bob", "", "bob"),
            ((0o640, 60), "", "cyd", ""),
            ((0o600, 50, "u:1004:r"), "", "", "dan"),
            ((0o644, 50, "u:1002:-"), "", "", "dan"),
        ):
            for data in DATA:
                source = unique()
                self.file(source, *settings, data=data)
                for prefix, readers in (("new/", at_top), ("team/", in_team), ("shared/", in_shared)):
                    self.copies_are_read_by(readers, source, prefix)

    def test_a_copy_that_replaces_a_file_has_only_the_readers_of_both(self):
        self.file("source", 0o640, 60)
        for replaced, readers in (((0o644, 60), "cyd"), ((0o644, 50), ""), ((0o600, 60), "")):
            self.copies_are_read_by(readers, "source", replaced=replaced)

    def test_a_directory_keeps_the_copies_of_its_files_private(self):
        for name, settings, readers in (
            ("closed", (0o700,), ""),
            ("listed", (0o744,), ""),
            ("group", (0o750,), "bob"),
            ("denying", (0o755, 50, "u:1004:r"), ""),
            ("searched", (0o711,), EVERYBODY),
        ):
            self.folder(name, *settings)
            self.put(f"{name}/d/k", s3=ANN)
            self.copies_are_read_by(readers, f"{name}/d/k")
        self.copy_whole("closed/d/k", "closed/copy")
        self.assertEqual(permissions(self.directory / "closed/copy"), permissions(self.directory / "closed/d/k"))
        self.put("closed/", b"", ANN)
        self.copy_whole("closed/", "other/")
        self.assertEqual(permissions(self.directory / "other"), permissions(self.directory / "closed"))

    def test_a_copy_into_another_bucket_shares_an_object(self):
        private = unique()
        S3.create_bucket(Bucket=private)
        S3.put_object(Bucket=private, Key="k", Body=b"data")
        S3.copy_object(**self.at("k"), CopySource=f"{private}/k")
        self.assertEqual(self.readers("k"), EVERYBODY)

    def test_a_copy_from_a_snapshot_obeys_the_permissions_there(self):
        self.folder("closed", 0o700)
        for key, settings in (("open", (0o644,)), ("mode", (0o600,)), ("acl", (0o644, 50, "u:1002:-"))):
            self.file(key, *settings)
        self.file("closed/k", 0o644)
        cairnctl("snapshot", "create", f"/{self.bucket}", "one")
        for key in ("mode", "closed"):
            (self.directory / key).chmod(0o755)
        for key, readers in (("open", EVERYBODY), ("mode", ""), ("acl", ""), ("closed/k", "")):
            self.copies_are_read_by(readers, f".snapshots/one/{key}")

    def test_all_listed_parts_count_and_stay_private_meanwhile(self):
        subprocess.run(["setfacl", "-m", "d:u:1002:rx,d:u:1004:rx", self.directory], check=True)
        for key, acl in (("first", "u:1002:r,u:1004:r"), ("second", "u:1002:-,u:1004:r")):
            self.file(key, 0o600, 50, acl + ",g::-", data=bytes(5 * MIB))
        completion = self.start("k", "first", "second", b"end")
        part = f".cairn-uploads/{completion['UploadId']}/00002"
        for user, may_read in ((1001, True), (1002, False)):
            done = subprocess.run(["test", "-r", part], cwd=self.directory, user=user, group=50, check=False)
            self.assertEqual(done.returncode == 0, may_read)
        (self.directory / "second").unlink()
        ANN.complete_multipart_upload(**completion)
        self.assertEqual(self.readers("k"), "dan")
