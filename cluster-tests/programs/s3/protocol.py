"""Signatures, the limits of bodies, and the refusal of everything that is not supported."""

import email.utils
import hashlib
import hmac
import os
import time
import zlib

from support import (
    MIB,
    ROOT_KEY,
    S3,
    BucketTest,
    Signer,
    begin,
    client,
    encoded,
    finish,
    send,
    sign,
)

WEEK = 7 * 24 * 3600


class Protocol(BucketTest):
    def test_presigned_urls_last_at_most_seven_days(self):
        for version in ("s3v4", "s3"):
            s3 = client(signature_version=version)
            url = s3.generate_presigned_url("put_object", {**self.at("a b"), "Metadata": {"m": "1"}}, WEEK)
            self.assertEqual(send("PUT", url, version.encode(), {"x-amz-meta-m": "1"}).status, 200)
            response = send("GET", s3.generate_presigned_url("get_object", self.at("a b"), WEEK))
            self.assertEqual((response.data, response.headers["x-amz-meta-m"]), (version.encode(), "1"))
            # Version 2 has only an end, so the clock of the signer may be 15 minutes ahead.
            for seconds in (-1, WEEK + (1 if version == "s3v4" else 1000)):
                self.has_error(
                    send("GET", s3.generate_presigned_url("get_object", self.at("a b"), seconds)), 403, "AccessDenied"
                )
            other = s3.generate_presigned_url("get_object", self.at("other")).replace("/other", "/a%20b")
            self.has_error(send("GET", other), 403, "SignatureDoesNotMatch")

    def test_an_old_signature_of_version_2_is_refused(self):
        def get(age):
            date = email.utils.formatdate(time.time() - age, usegmt=True)
            signature = hmac.digest(ROOT_KEY["secret"].encode(), f"GET\n\n\n{date}\n/{self.bucket}/k".encode(), "sha1")
            return send(
                "GET",
                self.url("k"),
                headers={"Date": date, "Authorization": f"AWS {ROOT_KEY['id']}:{encoded(signature)}"},
            )

        self.put("k")
        self.assertEqual(get(14 * 60).data, b"data")
        self.has_error(get(16 * 60), 403, "RequestTimeTooSkewed")

    def test_requests_need_a_valid_key(self):
        self.has_error(send("GET", self.url("")), 403, "AccessDenied")
        self.refused("SignatureDoesNotMatch", self.keys, client(key={**ROOT_KEY, "secret": "wrong"}))
        self.refused("InvalidAccessKeyId", self.keys, client(key={**ROOT_KEY, "id": "UNKNOWN"}))

    def test_nothing_is_accepted_and_ignored(self):
        headers = {"x-amz-acl": "public-read", "x-amz-grant-read": "id=1", "x-amz-storage-class": "GLACIER"}
        headers |= {"x-amz-server-side-encryption": "AES256", "x-amz-object-lock-mode": "COMPLIANCE"}
        headers |= {"x-amz-write-offset-bytes": "4", "x-amz-checksum-sha3": "AA==", "x-amz-of-the-future": "1"}
        headers |= {"Content-Range": "bytes 0-3/8", "If-Unmodified-Since": email.utils.formatdate(usegmt=True)}
        for name, value in headers.items():
            self.has_error(self.raw("PUT", "k", b"data", {name: value}), 501, "NotImplemented")
        for method, rest in (
            *(("PUT", "?" + name) for name in ("versioning", "website", "policy", "encryption", "object-lock", "new")),
            ("PUT", "k?partNumber=1"),
            ("PUT", "k?retention"),
            ("PUT", "k?renameObject"),
            ("DELETE", "?newConfiguration"),
            ("DELETE", "k?versionId=1"),
            ("GET", "?policy"),
        ):
            self.has_error(self.raw(method, rest), 501, "NotImplemented")
        self.assertEqual(self.keys(), [])
        self.put("k", ACL="private", StorageClass="STANDARD")
        policy = {name: S3.get_object_acl(**self.at("k"))[name] for name in ("Owner", "Grants")}
        S3.put_object_acl(**self.at("k"), AccessControlPolicy=policy)
        policy["Grants"].append({"Grantee": {"Type": "CanonicalUser", "ID": "7"}, "Permission": "READ"})
        self.refused("NotImplemented", S3.put_object_acl, **self.at("k"), AccessControlPolicy=policy)

    def announce(self, method, rest, length):
        """Sends only the head of a request, and returns the connection."""
        headers = sign(method, self.url(rest), {"Content-Length": str(length), "Expect": "100-continue"}).headers
        return begin(method, self.url(rest), dict(headers))

    def test_bodies_that_are_too_large_are_refused_before_they_are_sent(self):
        self.has_error(finish(self.announce("PUT", "k", (5 << 30) + 1)), 400, "EntityTooLarge")
        connection = self.announce("PUT", "k", 5 << 30)
        self.assertIn(b" 100 ", connection.sock.recv(100))
        connection.close()
        self.has_error(finish(self.announce("POST", "?delete", 2 * MIB + 1)), 400, "MaxMessageLengthExceeded")
        document = b"<Delete><Object><Key>k</Key></Object></Delete>".ljust(2 * MIB)
        self.assertEqual(self.raw("POST", "?delete", document).status, 200)

    def test_a_connection_is_reused_only_after_the_continue_that_was_expected(self):
        """Otherwise the AWS CLI takes the same status for that of its next upload."""
        for key, length, status in (("empty", 0, 200), ("a//b", 0, 400), ("a//b", 4, 400)):
            response = finish(self.announce("PUT", key, length))
            self.assertEqual((response.status, response.will_close), (status, True), (key, length))
        connection = self.announce("PUT", "k", 4)
        self.assertIn(b" 100 ", connection.sock.recv(100))
        connection.send(b"data")
        for response in (finish(connection), self.raw("PUT", "unannounced")):
            self.assertEqual((response.status, response.will_close), (200, False))

    def test_a_client_that_sends_its_body_at_once_receives_the_refusal(self):
        self.has_error(self.raw("PUT", "a//b", bytes(20 * MIB)), 400, "InvalidArgument")

    def put_signed_chunks(self, chunks, change=lambda body: body, crc32=None):
        """Sends signed chunks. If `crc32` is given, a signed trailer with that checksum follows them."""
        headers = {"X-Amz-Content-SHA256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "Content-Encoding": "aws-chunked"}
        if crc32 is not None:
            headers["X-Amz-Content-SHA256"] += "-TRAILER"
            headers["x-amz-trailer"] = "x-amz-checksum-crc32"
        request = sign("PUT", self.url("k"), {**headers, "x-amz-decoded-content-length": str(sum(map(len, chunks)))})
        signer, signature, body = Signer(), request.headers["Authorization"][-64:], b""

        def next_signature(kind, *parts):
            lines = [f"AWS4-HMAC-SHA256-{kind}", request.context["timestamp"], signer.credential_scope(request)]
            lines += [signature, *(hashlib.sha256(part).hexdigest() for part in parts)]
            return signer.signature("\n".join(lines), request)

        for chunk in (*chunks, b""):
            signature = next_signature("PAYLOAD", b"", chunk)
            body += f"{len(chunk):x};chunk-signature={signature}\r\n".encode() + chunk + b"\r\n"
        if crc32 is not None:
            trailer = f"x-amz-checksum-crc32:{encoded(crc32.to_bytes(4, 'big'))}"
            signature = next_signature("TRAILER", f"{trailer}\n".encode())
            body = body[:-2] + f"{trailer}\r\nx-amz-trailer-signature:{signature}\r\n\r\n".encode()
        return send("PUT", self.url("k"), change(body), dict(request.headers))

    def test_signed_chunks_with_a_signed_trailer(self):
        chunks = [os.urandom(128 << 10), b"last"]
        crc32 = zlib.crc32(b"".join(chunks))
        self.has_error(self.put_signed_chunks(chunks, crc32=crc32 ^ 1), 400, "BadDigest")
        for change in (
            lambda body: body[:-68] + b"0" * 64 + body[-4:],
            lambda body: body[: body.rindex(b"x-amz-trailer-signature")] + b"\r\n",
            lambda body: body[: body.rindex(b"x-amz-checksum-crc32")] + b"\r\n",
        ):
            self.assertEqual(self.put_signed_chunks(chunks, change, crc32).status, 400)
        self.assertEqual(self.keys(), [])
        self.assertEqual(self.put_signed_chunks(chunks, crc32=crc32).status, 200)
        self.assertEqual(self.get("k"), b"".join(chunks))
        self.assertEqual(self.head("k", ChecksumMode="ENABLED")["ChecksumCRC32"], encoded(crc32.to_bytes(4, "big")))

    def test_signed_chunks(self):
        chunks = [os.urandom(2 * MIB), b"last"]
        self.assertEqual(self.put_signed_chunks(chunks).status, 200)
        self.has_error(self.put_signed_chunks([bytes(2 * MIB + 1)]), 400, "EntityTooLarge")
        changed = self.put_signed_chunks([b"one", b"two"], lambda body: body.replace(b"two", b"TWO"))
        self.has_error(changed, 400, "XAmzContentSHA256Mismatch")
        self.has_error(self.put_signed_chunks([b"one"], lambda body: body[: body.rindex(b"0;")]), 400, "IncompleteBody")
        self.assertEqual(self.get("k"), b"".join(chunks))
