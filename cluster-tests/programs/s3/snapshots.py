"""Reads of the snapshots below `.snapshots/`."""

import os
import subprocess

from support import MIB, S3, SECOND, BucketTest, cairnctl, client, md5_etag, new_key

OTHER = client(key=new_key("--user", "1002:1002", "--folder", "/"))


class Snapshots(BucketTest):
    def snapshot(self, name, below=""):
        cairnctl("snapshot", "create", f"/{self.bucket}{below}", name)

    def test_objects_are_read_and_copied_as_they_were(self):
        objects = {"empty": b"", "d/small": b"old", "d/large": os.urandom(5 * MIB)}
        for key, data in objects.items():
            self.put(key, data, Metadata={"a": "1"}, Tagging="t=1")
        (self.directory / "mounted").write_bytes(b"mounted")
        etag = self.head("mounted")["ETag"]
        self.snapshot("one")
        for key in (*objects, "mounted"):
            (self.directory / key).write_bytes(b"new")
        self.assertEqual(self.head(".snapshots/one/mounted")["ETag"], etag)
        for key, data in objects.items():
            old = f".snapshots/one/{key}"
            self.assertTrue(self.get(old, SECOND) == data)
            self.assertEqual(S3.get_object_tagging(**self.at(old))["TagSet"], [{"Key": "t", "Value": "1"}])
            S3.copy_object(**self.at(key), CopySource=self.at(old))
            for response in (self.head(old), self.head(key)):
                self.assertEqual((response["ETag"], response["Metadata"]), (md5_etag(data), {"a": "1"}))
            self.assertTrue((self.directory / key).read_bytes() == data)
        self.assertEqual(self.get(".snapshots/one/d/large", Range="bytes=-9"), objects["d/large"][-9:])
        upload = {**self.at("part"), "UploadId": S3.create_multipart_upload(**self.at("part"))["UploadId"]}
        source = {"CopySource": self.at(".snapshots/one/d/large"), "CopySourceRange": "bytes=7-99999"}
        parts = [
            {"PartNumber": 1, "ETag": S3.upload_part_copy(**upload, PartNumber=1, **source)["CopyPartResult"]["ETag"]}
        ]
        S3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        self.assertTrue(self.get("part") == objects["d/large"][7:100_000])
        cairnctl("snapshot", "delete", f"/{self.bucket}", "one")
        self.refused("NoSuchKey", self.get, ".snapshots/one/d/small")

    def test_only_listings_with_the_prefix_show_snapshots(self):
        self.put("d/1")
        self.snapshot("b")
        self.put("d/2")
        self.snapshot("b-2")
        self.snapshot("inner", "/d")
        for prefix in ("", "d/"):
            self.assertEqual(self.keys(Prefix=prefix), ["d/1", "d/2"])
        self.assertEqual(self.keys(Prefix="."), [])
        expected = [f".snapshots/{rest}" for rest in ("b-2/d/1", "b-2/d/2", "b/d/1")]
        for size in (1, 2, 1000):
            self.assertEqual(self.keys(Prefix=".snapshots/", PaginationConfig={"PageSize": size}), expected)
        names = S3.list_objects_v2(Bucket=self.bucket, Prefix=".snapshots/", Delimiter="/")["CommonPrefixes"]
        self.assertEqual([name["Prefix"] for name in names], [".snapshots/b-2/", ".snapshots/b/"])
        self.assertEqual(self.get("d/.snapshots/inner/2"), b"data")
        self.refused("NoSuchKey", self.get, ".snapshots/b-2/d/.snapshots/inner/2")

    def test_the_permissions_are_those_in_the_snapshot(self):
        self.directory.chmod(0o755)
        for key in ("open", "mode", "acl", "closed/k"):
            self.put(key)
        (self.directory / "mode").chmod(0o600)
        (self.directory / "closed").chmod(0o700)
        subprocess.run(["setfacl", "-m", "u:1002:-", self.directory / "acl"], check=True)
        self.snapshot("one")
        subprocess.run(["setfacl", "-b", self.directory / "acl"], check=True)
        for key, mode in (("open", 0o600), ("mode", 0o644), ("closed", 0o755)):
            (self.directory / key).chmod(mode)
        self.assertEqual(self.get(".snapshots/one/open", OTHER), b"data")
        for key in ("mode", "acl", "closed/k"):
            self.refused("AccessDenied", self.get, f".snapshots/one/{key}", OTHER)
        self.refused("AccessDenied", self.keys, OTHER, Prefix=".snapshots/")
        self.directory.chmod(0o700)
        self.refused("AccessDenied", self.get, ".snapshots/one/open", OTHER)

    def test_nothing_is_written_there(self):
        self.put("d/k", Tagging="t=1")
        self.snapshot("one")
        for key in (".snapshots/one/d/k", ".snapshots/two/k", ".snapshots/", ".snapshots", "d/.snapshots/future/k"):
            self.refused("AccessDenied", self.put, key, b"")
            for call in (S3.delete_object, S3.delete_object_tagging):
                self.refused("AccessDenied", call, **self.at(key))
            self.refused("AccessDenied", S3.create_multipart_upload, **self.at(key.rstrip("/")))
            self.refused("AccessDenied", S3.copy_object, **self.at(key), CopySource=self.at("d/k"))
        old = self.at(".snapshots/one/d/k")
        self.refused("AccessDenied", S3.copy_object, **old, CopySource=old, MetadataDirective="REPLACE")
        self.assertEqual((self.keys(), os.listdir(self.directory / ".snapshots")), (["d/k"], ["one"]))

    def test_a_real_entry_of_that_name_can_be_read_and_deleted(self):
        (self.directory / ".snapshots").mkdir()
        (self.directory / ".snapshots/k").write_bytes(b"real")
        self.assertEqual((self.keys(), self.get(".snapshots/k")), ([".snapshots/k"], b"real"))
        for key in (".snapshots/missing", *self.keys()):
            S3.delete_object(**self.at(key))
        self.assertEqual(os.listdir(self.directory), [])
