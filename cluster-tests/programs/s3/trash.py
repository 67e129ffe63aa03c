"""What S3 calls leave in the trash."""

import json

from support import MIB, S3, BucketTest, cairnctl, wait_until


def status():
    return json.loads(cairnctl("status", "--json"))


class Trash(BucketTest):
    def upload_part(self, key, body):
        upload = {**self.at(key), "UploadId": S3.create_multipart_upload(**self.at(key))["UploadId"]}
        S3.upload_part(**upload, PartNumber=1, Body=b"a part that is replaced")
        return upload, S3.upload_part(**upload, PartNumber=1, Body=body)["ETag"]

    def test_objects_are_kept_but_parts_are_not(self):
        cairnctl("trash", "set", "--keep", "24h", "--browse", "on")
        body, top = b"x" * MIB, f"/{self.bucket}"
        upload, etag = self.upload_part("a/b/deleted", body)
        S3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
        S3.abort_multipart_upload(**self.upload_part("aborted", body)[0])
        self.put("replaced", b"old", Metadata={"color": "blue"})
        wait_until("the release of all files", lambda: not any(one["open_files"] for one in status()["sessions"]))
        self.assertEqual(status()["trash"]["entries"], 0, cairnctl("trash", "list"))

        S3.delete_object(**self.at("a/b/deleted"))
        self.put("replaced", b"newer")
        self.refused("NoSuchKey", self.get, ".cairn-trash/replaced")
        cairnctl("trash", "restore", f"{top}/a/b/deleted")
        cairnctl("trash", "restore", f"{top}/replaced", "--to", f"{top}/former")
        self.assertTrue(self.get("a/b/deleted") == body)
        self.assertEqual([self.get("replaced"), self.get("former/replaced")], [b"newer", b"old"])
        self.assertEqual(self.head("former/replaced")["Metadata"], {"color": "blue"})
