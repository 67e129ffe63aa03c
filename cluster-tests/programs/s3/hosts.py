"""Buckets in the host name. The requests name a host in their headers, so they need no DNS."""

import http.client
import os
import urllib.parse

from forms import encode_form
from support import (
    ENDPOINT,
    MOUNT,
    S3,
    BucketTest,
    cairnctl,
    client,
    finish,
    sign,
    unique,
)


def send_to(method, url, body=b"", headers=None):
    """Sends a request to the first gateway, whatever the host of the URL is."""
    host = urllib.parse.urlsplit(url).netloc
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(ENDPOINT).netloc, timeout=60)
    connection.request(method, url.split(host, 1)[1], body, {"Host": host, **(headers or {})})
    return finish(connection)


def signed(method, url, body=b""):
    return send_to(method, url, body, dict(sign(method, url).headers))


class Hosts(BucketTest):
    @classmethod
    def setUpClass(cls):
        cairnctl("dev", "up", "--s3", "--domain", "example.test", "--domain", "S3.example.test")

    def test_a_host_below_a_domain_selects_the_bucket(self):
        dotted = f"{unique()}.{unique()}"
        S3.create_bucket(Bucket=dotted)
        for bucket, domain in ((self.bucket, "s3.example.test:9000"), (dotted, "example.test")):
            key = f"{self.bucket}/k"
            self.assertEqual(signed("PUT", f"http://{bucket}.{domain}/{key}", b"data").status, 200)
            self.assertEqual((MOUNT / bucket / key).read_bytes(), b"data")
            self.assertEqual(signed("GET", f"http://{domain}/{bucket}/{key}").data, b"data")
            self.assertIn(f"<Key>{key}</Key>", signed("GET", f"http://{bucket}.{domain}/").data.decode())
        self.has_error(signed("PUT", f"http://{unique()}.example.test/{self.bucket}/k"), 404, "NoSuchBucket")
        self.has_error(signed("PUT", f"http://a_b.example.test/{self.bucket}/k"), 400, "InvalidBucketName")
        self.assertEqual(os.listdir(self.directory), [self.bucket])

    def test_presigned_urls_forms_and_cors_use_the_bucket_of_the_host(self):
        other = unique()
        self.assertEqual(signed("PUT", f"http://{other}.example.test/").status, 200)
        rule = {"AllowedOrigins": ["http://page.test"], "AllowedMethods": ["PUT"]}
        S3.put_bucket_cors(Bucket=self.bucket, CORSConfiguration={"CORSRules": [rule]})
        wish = {"Origin": "http://page.test", "Access-Control-Request-Method": "PUT"}
        for host, path, status in ((self.bucket, other, 200), (other, self.bucket, 403)):
            self.assertEqual(send_to("OPTIONS", f"http://{host}.example.test/{path}/k", headers=wish).status, status)
        for version in ("s3v4", "s3"):
            s3 = client("http://example.test", signature_version=version, s3={"addressing_style": "virtual"})
            url = s3.generate_presigned_url("put_object", self.at(version))
            self.assertEqual(send_to("PUT", url).status, 200)
            self.has_error(send_to("PUT", url.replace(self.bucket, other)), 403, "SignatureDoesNotMatch")
            form = s3.generate_presigned_post(self.bucket, f"{version}-form")
            response = send_to("POST", form["url"], *encode_form(form["fields"], b"data"))
            self.assertEqual(response.headers["Location"], f"http://{self.bucket}.example.test/{version}-form")
        self.assertEqual(self.keys(), ["s3", "s3-form", "s3v4", "s3v4-form"])

    def test_a_bucket_below_an_unknown_domain_leads_into_no_other_bucket(self):
        lake, new = unique(), unique()
        S3.create_bucket(Bucket=lake)
        for host in (f"{lake}.other.test", f"{unique()}.localhost:9000", f"{unique()}.127.0.0.1"):
            for path in (f"{self.bucket}/k", new):
                self.has_error(signed("PUT", f"http://{host}/{path}"), 501, "NotImplemented")
        # This bucket would make the gateway refuse its own name.
        self.has_error(signed("PUT", f"http://{new}.other.test/{new}"), 501, "NotImplemented")
        self.assertEqual((self.keys(), (MOUNT / new).exists()), ([], False))
        self.has_error(signed("PUT", f"http://{lake}.localhost/{lake}/k"), 501, "NotImplemented")
        self.assertEqual(signed("PUT", f"http://{lake}.other.test/{lake}/k").status, 200)
        self.assertEqual(os.listdir(MOUNT / lake), ["k"])
        for host in ("gateway.other.test", "localhost:9000", lake, "[::1]:9000"):
            self.assertEqual(signed("PUT", f"http://{host}/{self.bucket}/k").status, 200, host)
