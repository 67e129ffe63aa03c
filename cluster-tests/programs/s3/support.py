"""What the S3 tests share. tests/operations/s3/support.rs starts the cluster and sets the environment."""

import base64
import hashlib
import http.client
import json
import os
import subprocess
import time
import unittest
import urllib.parse
import uuid
from pathlib import Path

import boto3
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

MIB = 1 << 20
MOUNT = Path(os.environ["MOUNT"])
ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
SECOND_ENDPOINT = os.environ["SECOND_ENDPOINT"]
AUTHORITY = os.environ["TLS_AUTHORITY"]
ROOT_KEY = {"id": os.environ["AWS_ACCESS_KEY_ID"], "secret": os.environ["AWS_SECRET_ACCESS_KEY"]}


def client(endpoint=ENDPOINT, key=ROOT_KEY, **settings):
    """Returns a client that does not retry, so that it hides no error."""
    config = Config(**{"retries": {"total_max_attempts": 1}, "signature_version": "s3v4", **settings})
    credentials = {"aws_access_key_id": key["id"], "aws_secret_access_key": key["secret"]}
    return boto3.client("s3", endpoint_url=endpoint, verify=AUTHORITY, config=config, **credentials)


S3 = client()
# Over HTTPS, boto3 sends bodies in chunks, with the checksum in a trailer.
SECOND = client(SECOND_ENDPOINT)


def cairnctl(*arguments):
    command = [os.environ["CAIRNCTL"], *arguments, "--data", os.environ["CLUSTER_DATA"]]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def new_key(*flags):
    return json.loads(cairnctl("s3", "key", "create", unique(), *flags, "--json"))


def unique():
    return "t" + uuid.uuid4().hex[:12]


def md5_etag(data):
    return f'"{hashlib.md5(data).hexdigest()}"'


def encoded(digest):
    return base64.b64encode(digest).decode()


def counter(server, name, label=""):
    """Returns the sum of a metric of a server ("META" or "CHUNK") or a gateway ("FIRST" or "SECOND")."""
    lines = send("GET", f"http://{os.environ[server + '_METRICS']}/metrics").data.decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name) and label in line)


def wait_until(what, is_done, seconds=60):
    deadline = time.monotonic() + seconds
    while not is_done():
        assert time.monotonic() < deadline, f"waited {seconds} s for {what}"
        time.sleep(0.1)


def begin(method, url, headers):
    """Sends the head of a request over HTTP, with the path exactly as given, and returns the connection."""
    parts = urllib.parse.urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=60)
    connection.putrequest(method, url.split(parts.netloc, 1)[1], skip_accept_encoding=True)
    for name, value in headers.items():
        connection.putheader(name, value)
    connection.endheaders()
    return connection


def finish(connection):
    """Returns the response, with its body in `data`."""
    try:
        response = connection.getresponse()
        response.data = response.read()
        return response
    finally:
        connection.close()


def send(method, url, body=b"", headers=None):
    connection = begin(method, url, {"Content-Length": str(len(body)), **(headers or {})})
    connection.send(body)
    return finish(connection)


class Signer(SigV4Auth):
    """Signs a request with the given path and the given x-amz-content-sha256, however wrong they are."""

    def __init__(self):
        super().__init__(Credentials(ROOT_KEY["id"], ROOT_KEY["secret"]), "s3", "us-east-1")

    def _normalize_url_path(self, path):
        return path


def sign(method, url, headers=None):
    request = AWSRequest(method, url, headers={"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD", **(headers or {})})
    Signer().add_auth(request)
    return request


class BucketTest(unittest.TestCase):
    """Each test has its own bucket, which the mount shows at `self.directory`."""

    def setUp(self):
        self.bucket = unique()
        self.directory = MOUNT / self.bucket
        S3.create_bucket(Bucket=self.bucket)

    def at(self, key):
        return {"Bucket": self.bucket, "Key": key}

    def url(self, rest):
        return f"{ENDPOINT}/{self.bucket}/{rest}"

    def put(self, key, body=b"data", s3=S3, **more):
        return s3.put_object(**self.at(key), Body=body, **more)

    def get(self, key, s3=S3, **more):
        return s3.get_object(**self.at(key), **more)["Body"].read()

    def head(self, key, s3=S3, **more):
        return s3.head_object(**self.at(key), **more)

    def keys(self, s3=S3, **more):
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, **more)
        return [entry["Key"] for page in pages for entry in page.get("Contents", [])]

    def raw(self, method, rest, body=b"", headers=None):
        """Sends a signed request that boto3 would correct or refuse to send."""
        return send(method, self.url(rest), body, dict(sign(method, self.url(rest), headers).headers))

    def refused(self, code, call, *arguments, **named):
        with self.assertRaises(ClientError) as caught:
            call(*arguments, **named)
        self.assertEqual(caught.exception.response["Error"]["Code"], code, caught.exception)

    def has_error(self, response, status, code):
        self.assertEqual(response.status, status, response.data)
        self.assertIn(f"<Code>{code}</Code>", response.data.decode())
