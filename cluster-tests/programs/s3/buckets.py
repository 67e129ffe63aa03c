"""The calls on buckets, their tags and their CORS rules."""

from support import MOUNT, S3, SECOND, BucketTest, cairnctl, send, unique


class Buckets(BucketTest):
    def test_a_bucket_is_a_private_directory(self):
        self.assertEqual(self.directory.stat().st_mode & 0o777, 0o700)
        S3.create_bucket(Bucket=self.bucket)
        self.assertEqual(
            [bucket["Name"] for bucket in SECOND.list_buckets(Prefix=self.bucket)["Buckets"]], [self.bucket]
        )
        self.put("k")
        self.refused("BucketNotEmpty", SECOND.delete_bucket, Bucket=self.bucket)
        S3.delete_object(**self.at("k"))
        S3.create_multipart_upload(**self.at("k"))
        SECOND.delete_bucket(Bucket=self.bucket)
        self.assertFalse(self.directory.exists())
        self.refused("NoSuchBucket", self.keys)
        SECOND.create_bucket(Bucket=self.bucket, CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
        self.assertEqual(S3.get_bucket_location(Bucket=self.bucket)["LocationConstraint"], "eu-west-1")

    def test_a_new_bucket_has_the_tags_and_the_region_of_its_request(self):
        def create(name, count):
            tags = [{"Key": f"{number:02}", "Value": "v"} for number in range(count)]
            S3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": "eu-west-1", "Tags": tags})
            return tags

        new, adopted = unique(), unique()
        (MOUNT / adopted).mkdir()
        self.refused("InvalidTag", create, new, 51)
        self.assertFalse((MOUNT / new).exists())
        for name in (new, adopted):
            tags = create(name, 50)
            create(name, 1)
            self.assertEqual(S3.get_bucket_tagging(Bucket=name)["TagSet"], tags)
            self.assertEqual(S3.get_bucket_location(Bucket=name)["LocationConstraint"], "eu-west-1")

    def test_a_refused_creation_leaves_the_directory_of_another_bucket_alone(self):
        name, directory = unique(), unique()
        (MOUNT / directory).mkdir()
        cairnctl("s3", "bucket", "add", name, "/" + directory)
        tagged = {"Tags": [{"Key": "k", "Value": "v"}]}
        self.refused("BucketAlreadyExists", S3.create_bucket, Bucket=directory, CreateBucketConfiguration=tagged)
        self.refused("NoSuchTagSet", S3.get_bucket_tagging, Bucket=name)

    def test_a_directory_with_another_name_is_not_deleted(self):
        name, directory = unique(), unique()
        (MOUNT / directory).mkdir()
        cairnctl("s3", "bucket", "add", name, "/" + directory)
        self.refused("AccessDenied", S3.delete_bucket, Bucket=name)
        self.assertTrue((MOUNT / directory).exists())

    def test_tags(self):
        def tag(count):
            tags = [{"Key": f"{number:02}", "Value": "v"} for number in range(count)]
            S3.put_bucket_tagging(Bucket=self.bucket, Tagging={"TagSet": tags})
            return tags

        self.assertEqual(tag(50), SECOND.get_bucket_tagging(Bucket=self.bucket)["TagSet"])
        self.refused("InvalidTag", tag, 51)
        S3.delete_bucket_tagging(Bucket=self.bucket)
        self.refused("NoSuchTagSet", SECOND.get_bucket_tagging, Bucket=self.bucket)

    def test_cors(self):
        def preflight(origin, method, headers=""):
            wish = {
                "Origin": origin,
                "Access-Control-Request-Method": method,
                "Access-Control-Request-Headers": headers,
            }
            return send("OPTIONS", self.url("k"), headers=wish)

        origin = "https://app.example.com"
        rule = {"AllowedOrigins": ["https://*.example.com"], "AllowedMethods": ["GET", "PUT"]}
        rule |= {"AllowedHeaders": ["x-amz-*"], "ExposeHeaders": ["ETag"], "MaxAgeSeconds": 5}
        self.assertEqual(preflight(origin, "GET").status, 403)
        self.refused(
            "InvalidRequest", S3.put_bucket_cors, Bucket=self.bucket, CORSConfiguration={"CORSRules": [rule] * 101}
        )
        SECOND.put_bucket_cors(Bucket=self.bucket, CORSConfiguration={"CORSRules": [rule] * 100})
        self.assertEqual(S3.get_bucket_cors(Bucket=self.bucket)["CORSRules"], [rule] * 100)
        allowed = preflight(origin, "PUT", "X-Amz-Date, x-amz-acl")
        self.assertEqual((allowed.status, allowed.headers["Access-Control-Allow-Origin"]), (200, origin))
        self.assertEqual(allowed.headers["Access-Control-Max-Age"], "5")
        for wish in ((origin, "DELETE"), (origin, "PUT", "cookie"), (origin + ".other", "GET")):
            self.assertEqual(preflight(*wish).status, 403)
        self.assertEqual(
            self.raw("PUT", "k", headers={"Origin": origin}).headers["Access-Control-Expose-Headers"], "ETag"
        )
        self.assertNotIn(
            "Access-Control-Allow-Origin", self.raw("GET", "k", headers={"Origin": "https://other"}).headers
        )
        self.assertEqual(send("GET", self.url("k"), headers={"Origin": origin}).status, 403)
        S3.delete_bucket_cors(Bucket=self.bucket)
        self.assertEqual(preflight(origin, "GET").status, 403)
