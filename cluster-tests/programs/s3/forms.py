"""Uploads from HTML forms. browser.py sends one from a real browser."""

import hashlib
import http.client
import os
import re
import ssl
import urllib.parse
from pathlib import Path
from xml.etree import ElementTree

from support import (
    AUTHORITY,
    MIB,
    ROOT_KEY,
    S3,
    SECOND,
    BucketTest,
    begin,
    cairnctl,
    client,
    encoded,
    finish,
    md5_etag,
    new_key,
    send,
    wait_until,
)

END = b"\r\n--boundary--\r\n"


def encode_form(fields, data, filename="a b.txt"):
    """Returns the body and the headers."""
    start = "--boundary\r\nContent-Disposition: form-data; name="
    head = "".join(f'{start}"{name}"\r\n\r\n{value}\r\n' for name, value in fields.items())
    head += f'{start}"file"; filename="{filename}"\r\n\r\n'
    return head.encode() + data + END, {"Content-Type": "multipart/form-data; boundary=boundary"}


class Forms(BucketTest):
    def form(self, fields=None, conditions=(), key="k", s3=S3, seconds=600):
        """Returns the fields of a form whose policy allows the given fields."""
        conditions = [*({name: value} for name, value in (fields or {}).items()), *conditions]
        return s3.generate_presigned_post(self.bucket, key, fields, conditions, seconds)["fields"]

    def post(self, fields, data=b"data", **more):
        return send("POST", self.url(""), *encode_form(fields, data, **more))

    def test_a_form_stores_what_a_put_would(self):
        tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b &amp; c</Value></Tag></TagSet></Tagging>"
        for version, size in (("s3v4", 0), ("s3", 100), ("s3v4", 3 * MIB)):
            data, key = os.urandom(size), f"in/{size}/é +%.txt"
            checksum = encoded(hashlib.sha256(data).digest())
            sent = {"Content-Type": "a/b", "acl": "private", "tagging": tags, "x-amz-checksum-sha256": checksum}
            s3, named = (client(signature_version=version), [["starts-with", "$x-amz-meta-name", ""]])
            fields = self.form(sent, named, f"in/{size}/${{filename}}", s3) | {"x-amz-meta-name": "${filename}"}
            response = self.post(fields | {"x-ignore-a": "b"}, data, filename="C:\\dir\\é +%.txt")
            self.assertEqual((response.status, response.headers["ETag"]), (204, md5_etag(data)), response.data)
            self.assertEqual(response.headers["Location"], self.url(urllib.parse.quote(key)))
            self.assertEqual((self.directory / key).read_bytes(), data)
            headers = self.raw("HEAD", urllib.parse.quote(key), headers={"x-amz-checksum-mode": "ENABLED"}).headers
            self.assertEqual((headers["Content-Type"], headers["x-amz-checksum-sha256"]), ("a/b", checksum))
            self.assertEqual(headers["x-amz-meta-name"], f"=?UTF-8?B?{encoded('é +%.txt'.encode())}?=")
            self.assertEqual(S3.get_object_tagging(**self.at(key))["TagSet"], [{"Key": "a", "Value": "b & c"}])

    def test_the_form_chooses_the_response(self):
        for asked, status in (("200", 200), ("404", 204)):
            response = self.post(self.form({"success_action_status": asked}))
            self.assertEqual((response.status, response.data), (status, b""))
        created = self.post(self.form({"success_action_status": "201"}, key="<\r>"))
        self.assertEqual((created.status, ElementTree.fromstring(created.data).findtext("Key")), (201, "<\r>"))
        moved = self.post(self.form({"success_action_redirect": "http://page.test/?a=b#c"}, key="a&b"))
        expected = (
            f"http://page.test/?a=b&bucket={self.bucket}&key=a%26b&etag={urllib.parse.quote(md5_etag(b'data'))}#c"
        )
        self.assertEqual((moved.status, moved.headers["Location"]), (303, expected))
        self.assertEqual(self.post(self.form({"success_action_redirect": "nowhere"})).status, 204)

    def test_a_refused_form_leaves_the_old_object(self):
        self.put("k", b"old")
        wrong = {**ROOT_KEY, "secret": "wrong"}
        for fields, status, code in (
            ({"key": "k"}, 403, "AccessDenied"),
            (self.form(seconds=-1), 403, "AccessDenied"),
            (self.form(key="other") | {"key": "k"}, 403, "AccessDenied"),
            (self.form() | {"Content-Type": "text/html"}, 403, "AccessDenied"),
            (S3.generate_presigned_post("other", "k")["fields"], 403, "AccessDenied"),
            (self.form(key="other") | {"policy": self.form()["policy"], "key": "k"}, 403, "SignatureDoesNotMatch"),
            (self.form(s3=client(key=wrong, signature_version="s3")), 403, "SignatureDoesNotMatch"),
            (self.form(key="in/${filename}") | {"key": "in/../k"}, 400, "InvalidArgument"),
            (self.form(key="${filename}") | {"key": ""}, 400, "InvalidArgument"),
            (self.form(conditions=[["content-length-range", 0, 3]]), 400, "EntityTooLarge"),
            (self.form(conditions=[["content-length-range", 5, 9]]), 400, "EntityTooSmall"),
            (self.form({"x-amz-checksum-crc32": "AAAAAA=="}), 400, "BadDigest"),
            (self.form({"Content-MD5": encoded(bytes(16))}), 400, "BadDigest"),
            (self.form({"If-None-Match": "*"}), 412, "PreconditionFailed"),
            (self.form({"acl": "public-read"}), 501, "NotImplemented"),
            (self.form({"x-amz-server-side-encryption": "AES256"}), 501, "NotImplemented"),
            (self.form({"x-amz-copy-source": f"{self.bucket}/k"}), 501, "NotImplemented"),
        ):
            self.has_error(self.post(fields), status, code)
        self.has_error(self.post(self.form(key="in/${filename}"), b"", filename=""), 400, "InvalidArgument")
        for size in (10, 2 * MIB):
            body, headers = encode_form(self.form(), bytes(size))
            for cut in (len(END), 4):
                self.has_error(send("POST", self.url(""), body[:-cut], headers), 400, "MalformedPOSTRequest")
        self.assertEqual((self.keys(), self.get("k")), (["k"], b"old"))
        self.assertEqual(self.post(self.form(conditions=[["content-length-range", 4, 4]])).status, 204)

    def test_a_form_has_the_rights_of_its_key(self):
        user, reader = (client(key=new_key("--user", "1000")), client(key=new_key("--user", "0", "--read-only")))
        self.directory.chmod(0o755)
        for s3 in (user, reader):
            self.has_error(self.post(self.form(s3=s3)), 403, "AccessDenied")
        self.directory.chmod(0o777)
        fields = self.form(s3=user)
        self.assertEqual((self.post(fields).status, (self.directory / "k").stat().st_uid), (204, 1000))
        cairnctl("s3", "bucket", "remove", self.bucket)
        wait_until("the end of the bucket", lambda: self.post(fields).status == 404)

    def test_the_object_appears_only_at_the_end_of_the_form(self):
        body, headers = encode_form(self.form(), os.urandom(6 * MIB))
        connection = begin("POST", self.url(""), {**headers, "Content-Length": str(len(body))})
        connection.send(body[:-1])
        wait_until("the unnamed file", lambda: int(os.getxattr(self.directory, "cairn.rbytes")) > 0)
        self.assertEqual(self.keys(), [])
        connection.close()
        wait_until("the end of the unnamed file", lambda: int(os.getxattr(self.directory, "cairn.rbytes")) == 0)
        self.assertEqual(self.keys(), [])

    def test_a_file_does_not_stay_in_memory(self):
        """The gateway's client buffers less than the 256 MiB of this file."""
        form, piece = SECOND.generate_presigned_post(self.bucket, "k"), os.urandom(MIB)
        body, headers = encode_form(form["fields"], b"")
        context = ssl.create_default_context(cafile=AUTHORITY)
        connection = http.client.HTTPSConnection(
            urllib.parse.urlsplit(form["url"]).netloc, timeout=120, context=context
        )
        connection.request("POST", f"/{self.bucket}", iter([body[: -len(END)], *[piece] * 256, END]), headers)
        self.assertEqual(finish(connection).headers["Location"], form["url"] + "/k")
        self.assertEqual(self.head("k")["ContentLength"], 256 * MIB)
        peak = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{os.environ['SECOND_PID']}/status").read_text())[0]
        self.assertLess(int(peak) << 10, 256 * MIB)
