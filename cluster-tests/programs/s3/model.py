"""Compares what the gateway accepts with botocore's model of each supported call.

If a newer botocore makes this test fail, clients may soon send something new. Support it in
s3-gateway/src/request/supported.rs, or list it here.
"""

import urllib.parse

import botocore.session
from support import ENDPOINT, BucketTest, send, sign

# The headers that get status 501, as `name` for all values, or as `name: value`.
REFUSED = {
    *(f"x-amz-acl: {acl}" for acl in ("authenticated-read", "aws-exec-read", "public-read", "public-read-write")),
    "x-amz-bucket-namespace: account-regional",
    "x-amz-bucket-object-lock-enabled: true",
    *(f"x-amz-copy-source-server-side-encryption-customer-{name}" for name in ("algorithm", "key", "key-md5")),
    *(f"x-amz-grant-{name}" for name in ("full-control", "read", "read-acp", "write", "write-acp")),
    "x-amz-if-match-initiated-time",
    "x-amz-mfa",
    "x-amz-object-lock-event-hold: ON",
    "x-amz-object-lock-event-hold-duration-days",
    "x-amz-object-lock-event-hold-duration-years",
    "x-amz-object-lock-legal-hold: ON",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-object-ownership: BucketOwnerEnforced",
    "x-amz-object-ownership: BucketOwnerPreferred",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-bucket-key-enabled: true",
    "x-amz-server-side-encryption-context",
    *(f"x-amz-server-side-encryption-customer-{name}" for name in ("algorithm", "key", "key-md5")),
    "x-amz-website-redirect-location",
    "x-amz-write-offset-bytes",
}
# The gateway refuses no unknown header without `x-amz-`, and no unknown parameter with a value. It obeys these.
CONTENT = ("cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires")
CONDITIONS = ("if-match", "if-modified-since", "if-none-match", "if-unmodified-since")
PLAIN_HEADERS = {*CONTENT, *CONDITIONS, "content-length", "content-md5", "range"}
DOWNLOAD_PARAMETERS = {"partNumber", "versionId", *(f"response-{name}" for name in CONTENT)}
# Every bucket is in the requested region, which is only a name. ListDirectoryBuckets has the URL of ListBuckets.
IGNORED_PARAMETERS = {"bucket-region", "max-directory-buckets"}


def members(call, location):
    shapes = call.input_shape.members if call.input_shape else {}
    return {name: shape for name, shape in shapes.items() if shape.serialization.get("location") == location}


def required(call, location):
    shapes = [shape for name, shape in members(call, location).items() if name in call.input_shape.required_members]
    return {shape.serialization["name"]: "1" for shape in shapes}


def values(shape):
    """Returns the values to try for a header."""
    if shape.serialization["name"] == "x-amz-storage-class":
        return ["STANDARD"]
    if shape.type_name == "list":
        return shape.member.enum
    return {"boolean": ["true", "false"]}.get(shape.type_name) or getattr(shape, "enum", None) or ["0"]


class Model(BucketTest):
    def is_refused(self, call, headers=None, parameter=None):
        path, _, query = call.http["requestUri"].format_map({"Bucket": self.bucket, "Key+": "k"}).partition("?")
        query = dict(urllib.parse.parse_qsl(query, keep_blank_values=True)) | required(call, "querystring")
        headers = {name.lower(): value for name, value in required(call, "header").items()} | (headers or {})
        headers.setdefault("x-amz-acl", "private")
        if parameter:
            query.setdefault(parameter, "")
        url = f"{ENDPOINT}{path}?{urllib.parse.urlencode(query)}".rstrip("?")
        method = call.http["method"]
        return send(method, url, headers=dict(sign(method, url, headers).headers)).status == 501

    def test_every_header_and_parameter_of_a_supported_call_has_been_decided(self):
        self.put("keeps the bucket")
        # A client changes its own model when it makes a call.
        model = botocore.session.Session().get_service_model("s3")
        calls = [call for call in map(model.operation_model, model.operation_names) if not call.endpoint]
        calls = [call for call in calls if not self.is_refused(call)]
        self.assertLess({"CopyObject", "CreateBucket", "PutBucketAcl"}, {call.name for call in calls})
        refused, unknown = set(), set()
        for call in calls:
            for shape in members(call, "header").values():
                name = shape.serialization["name"].lower()
                if not name.startswith("x-amz-"):
                    unknown |= {name} - PLAIN_HEADERS
                    if name not in CONDITIONS:
                        continue
                tried = ["Sun, 06 Nov 1994 08:49:37 GMT"] if shape.type_name == "timestamp" else values(shape)
                found = [value for value in tried if self.is_refused(call, {name: value})]
                refused |= {name} if found == tried else {f"{name}: {value}" for value in found}
            for shape in members(call, "querystring").values():
                name = shape.serialization["name"]
                if call.name in ("GetObject", "HeadObject"):
                    unknown |= {name} - DOWNLOAD_PARAMETERS
                elif self.is_refused(call, parameter=name):
                    unknown |= {name} - IGNORED_PARAMETERS
        self.assertEqual(unknown, set())
        self.assertEqual(refused, REFUSED)
