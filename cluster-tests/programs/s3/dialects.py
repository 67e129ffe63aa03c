"""Requests that real clients send, and that a strict parser would refuse or misread."""

import hashlib
import os
import time
import urllib.parse
import zlib
from email.header import decode_header, make_header
from xml.etree import ElementTree

from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support import (
    ROOT_KEY,
    S3,
    SECOND,
    BucketTest,
    Signer,
    client,
    encoded,
    send,
    sign,
    unique,
)


class Dialects(BucketTest):
    def presign(self, method, key, query):
        request = AWSRequest(method, self.url(key), params=query)
        S3SigV4QueryAuth(Credentials(ROOT_KEY["id"], ROOT_KEY["secret"]), "s3", "us-east-1").add_auth(request)
        return request.url

    def test_a_presigned_checksum_binds_unless_it_is_that_of_no_data(self):
        upload = S3.create_multipart_upload(**self.at("k"), ChecksumAlgorithm="SHA1")["UploadId"]
        for name, empty in (("crc32", bytes(4)), ("sha256", hashlib.sha256().digest())):
            query = {f"x-amz-checksum-{name}": encoded(empty), "x-amz-sdk-checksum-algorithm": name.upper()}
            self.assertEqual(send("PUT", self.presign("PUT", "k", query), name.encode()).status, 200)
            self.assertEqual(self.get("k"), name.encode())
            part = self.presign("PUT", "k", {**query, "uploadId": upload, "partNumber": "1"})
            self.assertEqual(send("PUT", part, b"part").status, 200)
        url = self.presign("PUT", "k", {"x-amz-checksum-crc32": encoded(zlib.crc32(b"right").to_bytes(4, "big"))})
        self.has_error(send("PUT", url, b"wrong"), 400, "BadDigest")
        self.assertEqual(send("PUT", url, b"right").status, 200)
        self.has_error(self.raw("PUT", "k", b"data", {"x-amz-checksum-crc32": "AAAAAA=="}), 400, "BadDigest")

    def test_a_copy_source_is_encoded_as_a_form_is(self):
        keys = ["a b", "a+b", "a%20b", "é?versionId=1"]
        for key in keys:
            self.put(key, key.encode())
        upload = S3.create_multipart_upload(**self.at("copy"))["UploadId"]
        for key in keys:
            for encode in (urllib.parse.quote, urllib.parse.quote_plus):
                source = {"x-amz-copy-source": encode(f"{self.bucket}/{key}")}
                self.assertEqual(self.raw("PUT", "copy", headers=source).status, 200)
                self.assertEqual(self.get("copy"), key.encode())
                part = self.raw("PUT", f"copy?partNumber=1&uploadId={upload}", headers=source)
                self.assertIn(hashlib.md5(key.encode()).hexdigest(), part.data.decode())

    def test_what_asks_for_nothing_is_accepted(self):
        headers = {"x-amz-metadata-directive": "REPLACE", "x-amz-acl": "bucket-owner-full-control"}
        headers |= {"x-amz-request-payer": "requester", "x-amz-storage-class": "STANDARD", "x-amz-meta-a": "=?x?y?z?="}
        headers |= {"x-amz-object-lock-legal-hold": "OFF", "x-amz-security-token": ""}
        for method, rest in (("PUT", "k?user=7"), ("POST", "k?uploads="), ("GET", "k?v="), ("GET", "?list-type=2")):
            self.assertEqual(self.raw(method, rest, headers=headers).status, 200, rest)
        self.assertEqual(send("GET", self.presign("GET", "k", {"user": "7"})).status, 200)
        self.assertIn(self.bucket, str(S3.list_buckets(BucketRegion="us-east-1")["Buckets"]))

    def test_the_expected_owner_is_compared(self):
        self.put("k", ExpectedBucketOwner="0")
        self.refused("AccessDenied", self.put, "other", ExpectedBucketOwner="1")
        copy = {**self.at("copy"), "CopySource": self.at("k")}
        self.refused("AccessDenied", S3.copy_object, **copy, ExpectedSourceBucketOwner="1")
        self.assertEqual(self.keys(), ["k"])
        S3.copy_object(**copy, ExpectedSourceBucketOwner="0")

    def test_an_ignored_header_is_never_confirmed(self):
        """The second gateway ignores these two headers."""
        refusal = self.raw("PUT", "k", headers={"x-amz-server-side-encryption": "AES256"})
        self.has_error(refusal, 501, "NotImplemented")
        self.assertIn(b"encrypt = false", refusal.data)
        response = self.put("k", s3=SECOND, ServerSideEncryption="AES256", StorageClass="GLACIER")
        self.assertFalse({"ServerSideEncryption", "StorageClass"} & {*response, *self.head("k", SECOND)})
        self.refused("NotImplemented", self.put, "k", s3=SECOND, ACL="public-read")

    def test_the_newer_checksums_are_verified_and_stored(self):
        sums = {"sha512": hashlib.sha512(b"abc").digest(), "md5": hashlib.md5(b"abc").digest()}
        sums |= {"xxhash64": bytes.fromhex("44bc2cf5ad770999"), "xxhash3": bytes.fromhex("78af5f94892f3950")}
        sums |= {"xxhash128": bytes.fromhex("06b05ab6733a618578af5f94892f3950")}
        self.put("plain", b"abc")
        for name, digest in sums.items():
            header = f"x-amz-checksum-{name}"
            plain = {header: encoded(digest), "x-amz-sdk-checksum-algorithm": name.upper()}
            chunked = {"X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER", "x-amz-trailer": header}
            chunked |= {"x-amz-decoded-content-length": "3"}
            for data, status in ((b"abc", 200), (b"abd", 400)):
                self.assertEqual(self.raw("PUT", name, data, plain).status, status, name)
                body = b"3\r\n%b\r\n0\r\n%b:%b\r\n\r\n" % (data, header.encode(), encoded(digest).encode())
                self.assertEqual(self.raw("PUT", name, body, chunked).status, status, name)
            self.assertEqual(self.get(name), b"abc")
            stored = self.raw("HEAD", name, headers={"x-amz-checksum-mode": "ENABLED"}).headers[header]
            self.assertEqual(stored, encoded(digest))

            algorithm, field = {"ChecksumAlgorithm": name.upper()}, f"Checksum{name.upper()}"
            copy = S3.copy_object(**self.at("copy"), CopySource=self.at("plain"), **algorithm)
            self.assertEqual(copy["CopyObjectResult"][field], stored)
            upload = {**self.at("k"), "UploadId": S3.create_multipart_upload(**self.at("k"), **algorithm)["UploadId"]}
            part = {"PartNumber": 1, field: stored}
            part["ETag"] = S3.upload_part(**upload, **part, Body=b"abc")["ETag"]
            wrong = {"Parts": [part | {field: encoded(bytes(len(digest)))}]}
            self.refused("InvalidPart", S3.complete_multipart_upload, **upload, MultipartUpload=wrong)
            composite = S3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})[field]
            if name in hashlib.algorithms_guaranteed:
                self.assertEqual(composite, encoded(hashlib.new(name, digest).digest()) + "-1")
            found = S3.get_object_attributes(**self.at("k"), ObjectAttributes=["ObjectParts"])
            self.assertEqual(found["ObjectParts"]["Parts"], [{"PartNumber": 1, "Size": 3, field: stored}])

    def test_user_metadata_is_returned_in_ascii_and_can_be_sent_back(self):
        for text in ("Zürich", "é" * 1023):
            signed = sign("PUT", self.url("k"), {"x-amz-meta-a": text}).headers
            self.assertEqual(send("PUT", self.url("k"), b"data", {**signed, "x-amz-meta-a": text.encode()}).status, 200)
            metadata = self.head("k")["Metadata"]
            self.assertTrue(metadata["a"].isascii(), metadata)
            self.assertEqual(str(make_header(decode_header(metadata["a"]))), text)
            self.put("again", Metadata=metadata)
            self.assertEqual(self.head("again")["Metadata"], metadata)
        self.refused("MetadataTooLarge", self.put, "k", Metadata=metadata | {"b": "c"})
        os.setxattr(self.directory / "k", "user.s3.headers", "x-amz-meta-a: Zürich\n".encode("latin-1"))
        self.assertEqual(self.head("k")["Metadata"], {"a": "=?UTF-8?B?WsO8cmljaA==?="})

    def test_part_1_of_an_ordinary_object_states_its_range(self):
        checksum = self.put("k", ChecksumAlgorithm="SHA1")["ChecksumSHA1"]
        for method in ("GET", "HEAD"):
            response = self.raw(method, "k?partNumber=1", headers={"x-amz-checksum-mode": "ENABLED"})
            found = [response.headers[name] for name in ("Content-Range", "x-amz-checksum-sha1")]
            self.assertEqual((response.status, found), (206, ["bytes 0-3/4", checksum]))
        self.put("empty", b"")
        self.assertEqual(self.raw("GET", "empty?partNumber=1").status, 200)

    def test_a_signed_hash_is_verified(self):
        document = b"<Delete><Object><Key>k</Key></Object></Delete>"
        self.put("k")
        for method, rest, body in (("PUT", "k", b"new"), ("PUT", "k", b""), ("POST", "?delete=", document)):
            wrong = {"X-Amz-Content-SHA256": hashlib.sha256(b"other").hexdigest()}
            self.has_error(self.raw(method, rest, body, wrong), 400, "XAmzContentSHA256Mismatch")
        self.assertEqual(self.get("k"), b"data")

    def test_content_headers_are_bytes(self):
        name = 'attachment; filename="résumé.pdf"'
        upload = S3.create_multipart_upload(
            **self.at("parts"), ContentDisposition=name, ContentType="multipart/form-data"
        )
        S3.abort_multipart_upload(**self.at("parts"), UploadId=upload["UploadId"])
        self.put("k", ContentDisposition=name)
        self.assertEqual(self.raw("GET", "k").headers["Content-Disposition"].encode("latin-1"), name.encode())
        self.assertEqual(self.raw("PUT", "k", b"data", {"Expires": "0"}).status, 200)
        self.assertEqual(self.raw("GET", "k").headers["Expires"], "0")
        url = self.presign("GET", "k", {"response-content-disposition": name, "response-expires": "-1"})
        headers = send("GET", url).headers
        self.assertEqual((headers["Content-Disposition"].encode("latin-1"), headers["Expires"]), (name.encode(), "-1"))

    def test_reads_follow_http(self):
        etag = self.put("k")["ETag"]
        for name, value, status in (
            *(("Range", value, 200) for value in ("bytes=2-1", "bytes=0-0,2-2", "lines=1-2")),
            ("If-Modified-Since", "yesterday", 200),
            ("If-Unmodified-Since", "0", 200),
            ("If-Unmodified-Since", "Sun Nov  6 08:49:37 1994", 412),
            ("If-Modified-Since", time.asctime(time.gmtime(time.time() + 60)), 304),
            ("If-None-Match", f'W/"other", {etag}', 304),
        ):
            response = self.raw("GET", "k", headers={name: value})
            self.assertEqual((response.status, response.data == b"data"), (status, status == 200), value)
        response = self.raw("GET", "k", headers={"Range": "bytes=4-"})
        self.has_error(response, 416, "InvalidRange")
        self.assertEqual(response.headers["Content-Range"], "bytes */4")

    def test_any_region_is_accepted(self):
        for region in ("US", "RegionOne", "eu_west", ""):
            signer, request = (Signer(), AWSRequest("GET", self.url(""), {"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"}))
            signer._region_name = region
            signer.add_auth(request)
            self.assertEqual(send("GET", self.url(""), headers=dict(request.headers)).status, 200, region)

    def test_a_signature_covers_the_whole_request(self):
        self.put("k")
        url = self.url("k?tagging=")
        signed = dict(sign("GET", url, {"x-amz-meta-a": "1  2", "Content-Type": "a/b"}).headers)
        self.assertEqual(send("GET", url, headers=signed).status, 200)
        for method, other, changed in (
            ("DELETE", url, {}),
            ("GET", self.url("k?acl="), {}),
            ("GET", self.url("l?tagging="), {}),
            ("GET", url, {"x-amz-meta-a": "12"}),
            ("GET", url, {"Content-Type": "a/c"}),
            ("GET", url, {"Authorization": signed["Authorization"][:-2]}),
            ("GET", url, {"Authorization": signed["Authorization"][:-64]}),
        ):
            self.has_error(send(method, other, headers=signed | changed), 403, "SignatureDoesNotMatch")
        version_2, bucket = client(signature_version="s3"), unique()
        version_2.create_bucket(Bucket=bucket)
        version_2.put_object(Bucket=bucket, Key="a é+", Body=b"", Metadata={"a": "1"}, ContentType="a/b")
        self.assertEqual(version_2.get_object_tagging(Bucket=bucket, Key="a é+")["TagSet"], [])
        self.assertEqual(version_2.list_objects(Bucket=bucket)["Contents"][0]["Key"], "a é+")
        wrong = client(key={**ROOT_KEY, "secret": "wrong"}, signature_version="s3")
        self.refused("SignatureDoesNotMatch", self.get, "k", wrong)

    def test_a_signature_is_bound_to_its_scope_and_its_parameters(self):
        self.put("k")
        signed, url = dict(sign("GET", self.url("k")).headers), self.presign("GET", "k", {})
        day = signed["X-Amz-Date"][:8]
        for old, new, status, code in (
            (f"/{day}/", "/20200101/", 403, "SignatureDoesNotMatch"),
            ("/us-east-1/", "/us-east-2/", 403, "SignatureDoesNotMatch"),
            ("/s3/", "/sts/", 501, "NotImplemented"),
            ("=host;", "=", 403, "AccessDenied"),
            ("=host;", "=host;missing;", 403, "SignatureDoesNotMatch"),
            ("/aws4_request", "", 400, "AuthorizationHeaderMalformed"),
        ):
            changed = {"Authorization": signed["Authorization"].replace(old, new)}
            self.has_error(send("GET", self.url("k"), headers=signed | changed), status, code)
        self.has_error(send("GET", self.url("k"), headers=signed | {"x-amz-date": day}), 400, "InvalidArgument")
        self.has_error(send("GET", url, headers=signed), 400, "InvalidArgument")
        self.has_error(send("GET", url + "&X-Amz-Expires=9"), 400, "InvalidArgument")
        self.has_error(send("GET", url.replace("X-Amz-Date=2", "X-Amz-Date=3")), 403, "RequestTimeTooSkewed")
        self.has_error(send("GET", url.replace("Expires=3600", "Expires=3601")), 403, "SignatureDoesNotMatch")
        url = client(signature_version="s3").generate_presigned_url("get_object", self.at("k"))
        self.has_error(send("GET", url + "&response-content-type=a"), 403, "SignatureDoesNotMatch")
        self.has_error(send("GET", url + "&response-other=a"), 403, "AccessDenied")

    def test_a_header_is_signed_as_utf_8_even_if_node_sends_it_as_latin_1(self):
        name = 'attachment; filename="résumé.pdf"'
        signed = dict(sign("PUT", self.url("k"), {"Content-Disposition": name}).headers)
        for sent, status in ((name.encode(), 200), (name.encode("latin-1"), 200), (name.replace("é", "è"), 403)):
            self.assertEqual(send("PUT", self.url("k"), b"", signed | {"Content-Disposition": sent}).status, status)

    def test_keys_survive_xml(self):
        keys = ["Icon\n", "Icon\r", "a", "a<&", "ab", "😀"]
        for key in keys:
            self.put(key, b"\r")
        self.assertEqual(self.get("a"), b"\r")

        def named(response):
            return [key.text for key in ElementTree.fromstring(response.data).findall(".//{*}Key")]

        self.assertEqual(named(self.raw("GET", "?list-type=2")), keys)
        written = ["Icon&#13;", "a<![CDATA[<&]]>", "a<![CDATA[b]]>", "&#x1F600;"]
        document = "<Delete>" + "".join(f"<Object><Key>{key}</Key></Object>" for key in written) + "</Delete>"
        md5 = {"Content-MD5": encoded(hashlib.md5(document.encode()).digest())}
        self.assertEqual(named(self.raw("POST", "?delete=", document.encode(), md5)), ["Icon\r", "a<&", "ab", "😀"])
        self.assertEqual(self.keys(), ["Icon\n", "a"])
