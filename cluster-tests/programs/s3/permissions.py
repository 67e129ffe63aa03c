"""An access key may do what the kernel lets its user do on a mount."""

import os
import subprocess
import sys
import time

from botocore.exceptions import ClientError
from support import MIB, MOUNT, S3, BucketTest, cairnctl, client, new_key, unique

ANN_KEY = new_key("--user", "1001:1001", "--groups", "50", "--folder", "/")
ANN = client(key=ANN_KEY)
BOB = client(key=new_key("--user", "1002:1002", "--folder", "/"))

# Tries the operations on each directory, as Ann, and prints which of them the kernel allows.
AS_ANN = """
import os, sys
os.setgroups([50]); os.setgid(1001); os.setuid(1001)
def replace(d):
    open(d + "/new", "x").close(); os.rename(d + "/new", d + "/f")
for d in sys.argv[1:]:
    for call in (lambda: open(d + "/f").close(), lambda: os.listdir(d + "/."),
                 lambda: os.setxattr(d + "/f", "user.a", b"1"),
                 lambda: os.mkdir(d + "/sub"), lambda: os.unlink(d + "/g"), lambda: replace(d)):
        try:
            call(); print("y", end="")
        except PermissionError:
            print("n", end="")
    print()
"""

# The owner, the group, the mode and the ACL of a directory and of its files.
CASES = [
    ((0, 0, 0o755, ""), (0, 0, 0o644, "")),
    ((0, 0, 0o700, ""), (1001, 0, 0o666, "")),
    ((0, 0, 0o711, ""), (0, 50, 0o660, "")),
    ((0, 0, 0o766, ""), (0, 0, 0o666, "")),
    ((0, 0, 0o733, ""), (0, 0, 0o600, "")),
    ((0, 50, 0o770, ""), (0, 50, 0o606, "")),
    ((1001, 0, 0o577, ""), (1001, 0, 0o066, "")),
    ((0, 0, 0o1777, ""), (0, 0, 0o666, "")),
    ((0, 0, 0o1777, ""), (1001, 0, 0o400, "")),
    ((1001, 0, 0o1700, ""), (0, 0, 0o600, "")),
    ((0, 0, 0o700, "u:1001:rwx"), (0, 0, 0o600, "g:50:r")),
    ((0, 0, 0o700, "u:1001:rwx,m::rx"), (0, 0, 0o666, "u:1001:-")),
    ((0, 50, 0o750, "g:1001:wx"), (0, 0, 0o604, "u:1001:rw,m::-")),
]


def succeeds(call):
    try:
        call()
    except ClientError as error:
        if error.response["Error"]["Code"] != "AccessDenied":
            raise
        return "n"
    return "y"


class Permissions(BucketTest):
    def setUp(self):
        super().setUp()
        self.directory.chmod(0o755)

    def make(self, name, of_directory, of_files):
        directory = self.directory / name
        directory.mkdir()
        for path, (uid, gid, mode, acl) in (
            (directory / "f", of_files),
            (directory / "g", of_files),
            (directory, of_directory),
        ):
            path.touch()
            os.chown(path, uid, gid)
            path.chmod(mode)
            if acl:
                subprocess.run(["setfacl", "-m", acl, path], check=True)

    def over_s3(self, name):
        calls = (
            lambda: self.get(f"{name}/f", ANN),
            lambda: self.keys(ANN, Prefix=f"{name}/"),
            lambda: ANN.delete_object_tagging(**self.at(f"{name}/f")),
            lambda: self.put(f"{name}/sub/k", s3=ANN),
            lambda: ANN.delete_object(**self.at(f"{name}/g")),
            lambda: self.put(f"{name}/f", s3=ANN),
        )
        return "".join(map(succeeds, calls))

    def test_the_gateway_decides_as_the_kernel_does(self):
        for number, case in enumerate(CASES):
            self.make(f"kernel{number}", *case)
            self.make(f"s3-{number}", *case)
        names = [f"kernel{number}" for number in range(len(CASES))]
        kernel = subprocess.check_output([sys.executable, "-c", AS_ANN, *names], cwd=self.directory, text=True).split()
        self.assertEqual([self.over_s3(f"s3-{number}") for number in range(len(CASES))], kernel)
        self.assertGreater(len(set(kernel)), 7)

    def test_a_closed_directory_does_not_tell_which_keys_it_has(self):
        self.put("open/k")
        self.put("secret/k")
        (self.directory / "secret").chmod(0o700)
        self.refused("AccessDenied", self.keys, ANN)
        self.refused("AccessDenied", self.get, "secret/missing", ANN)

    def test_new_files_inherit_as_on_a_mount(self):
        os.chown(self.directory, 0, 50)
        self.directory.chmod(0o2775)
        subprocess.run(["setfacl", "-m", "d:u:1002:rwx,d:o::-", self.directory], check=True)
        for key, data in (("a/small", b"data"), ("b/large", bytes(MIB))):
            self.put(key, data, ANN)
            found = (self.directory / key).stat()
            self.assertEqual((found.st_uid, found.st_gid, found.st_mode & 0o7777), (1001, 50, 0o660))
            self.assertEqual(self.get(key, BOB), data)

    def test_a_new_bucket_gets_tags_only_if_its_directory_is_writable(self):
        folder, own = MOUNT / unique(), unique()
        (folder / own).mkdir(0o555, parents=True)
        for path in (folder, folder / own):
            os.chown(path, 1001, 1001)
        confined = client(key=new_key("--user", "1001:1001", "--folder", "/" + folder.name))
        tagged = {"Tags": [{"Key": "k", "Value": "v"}]}
        self.refused("AccessDenied", confined.create_bucket, Bucket=own, CreateBucketConfiguration=tagged)
        self.assertEqual(confined.list_buckets()["Buckets"], [])
        (folder / own).chmod(0o755)
        confined.create_bucket(Bucket=own, CreateBucketConfiguration=tagged)
        self.assertEqual(confined.get_bucket_tagging(Bucket=own)["TagSet"], tagged["Tags"])

    def test_a_key_stays_within_its_folder(self):
        self.put("k")
        folder, own = MOUNT / unique(), unique()
        folder.mkdir()
        os.chown(folder, 1001, 1001)
        confined = client(key=new_key("--user", "1001:1001", "--folder", "/" + folder.name))
        confined.create_bucket(Bucket=own)
        self.assertEqual([bucket["Name"] for bucket in confined.list_buckets()["Buckets"]], [own])
        self.assertEqual((folder / own).stat().st_uid, 1001)
        self.refused("AccessDenied", self.get, "k", confined)
        self.refused("AccessDenied", confined.copy_object, Bucket=own, Key="k", CopySource=self.at("k"))
        self.refused("BucketAlreadyExists", confined.create_bucket, Bucket=self.bucket)
        self.refused("AccessDenied", BOB.list_objects_v2, Bucket=own)
        self.refused("AccessDenied", BOB.create_bucket, Bucket=unique())
        ANN.list_objects_v2(Bucket=own)
        folder.chmod(0o600)
        self.refused("AccessDenied", ANN.list_objects_v2, Bucket=own)
        folder.chmod(0o700)
        (folder / own).rename(MOUNT / own)
        self.refused("AccessDenied", confined.list_objects_v2, Bucket=own)

    def test_a_read_only_key_changes_nothing(self):
        reader = client(key=new_key("--user", "0:0", "--folder", "/", "--read-only"))
        self.put("k")
        self.assertEqual((self.get("k", reader), self.keys(reader)), (b"data", ["k"]))
        self.refused("AccessDenied", self.put, "k", s3=reader)
        for call in (reader.delete_object, reader.create_multipart_upload, reader.delete_object_tagging):
            self.refused("AccessDenied", call, **self.at("k"))

    def test_an_upload_belongs_to_its_user(self):
        self.refused("AccessDenied", ANN.create_multipart_upload, **self.at("k"))
        self.make("shared", (0, 0, 0o777, ""), (0, 0, 0o600, ""))
        upload = {**self.at("shared/k"), "UploadId": ANN.create_multipart_upload(**self.at("shared/k"))["UploadId"]}
        self.refused("AccessDenied", BOB.upload_part, **upload, PartNumber=1, Body=b"")
        self.refused("AccessDenied", BOB.abort_multipart_upload, **upload)
        self.refused("AccessDenied", ANN.upload_part_copy, **upload, PartNumber=1, CopySource=self.at("shared/f"))
        self.assertNotIn("Uploads", BOB.list_multipart_uploads(Bucket=self.bucket))
        # Ann may move this file, but may not read it.
        etag = self.head("shared/f")["ETag"]
        (self.directory / "shared/f").rename(self.directory / ".cairn-uploads" / upload["UploadId"] / "00001")
        parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
        self.refused("AccessDenied", ANN.complete_multipart_upload, **upload, MultipartUpload=parts)
        S3.abort_multipart_upload(**upload)

    def test_quotas_apply(self):
        cairnctl("quota", "set", "/" + self.bucket, "--bytes", "3M")
        self.put("fits", os.urandom(2 * MIB))
        self.refused("QuotaExceeded", S3.copy_object, **self.at("d/copy"), CopySource=self.at("fits"))
        self.assertEqual(os.listdir(self.directory), ["fits"])
        # Like a mount, the gateway may exceed the limit until the leader tells it to stop buffering.
        stored = 0
        with self.assertRaisesRegex(ClientError, "QuotaExceeded"):
            while stored < 100:
                self.put(f"d{stored}/k", os.urandom(2 * MIB))
                stored += 1
                time.sleep(0.2)
        self.assertEqual(len(os.listdir(self.directory)), stored + 1)
