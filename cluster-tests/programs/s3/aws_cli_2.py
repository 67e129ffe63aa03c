"""Version 2 of the AWS CLI, which sends other headers than version 1 does."""

import os

import clients
from exchange import CLIENTS, write_tree
from support import ENDPOINT, MIB, S3


class AwsCli2(clients.AwsCli):
    def aws(self, *arguments):
        program = (CLIENTS / "aws-cli-2/bin/aws", "--endpoint-url", ENDPOINT)
        return self.run_program(*program, *arguments, AWS_MAX_ATTEMPTS="1", AWS_PAGER="")

    def test_a_mixed_tree_is_copied_between_prefixes(self):
        """The CLI copies an object of 8 MiB or more in parts, and sends its metadata again."""
        files = {"empty": b"", "d/small": b"small", "d/large": os.urandom(9 * MIB)}
        write_tree(self.directory / "from", files)
        os.setxattr(self.directory / "from/d/large", "user.s3.headers", "x-amz-meta-city: Zürich\n".encode())
        for name, data in {"uploaded": b"data", "uploaded large": os.urandom(9 * MIB)}.items():
            self.put(f"from/{name}", data, Tagging="t=1")
            files[name] = data
        self.aws("s3", "sync", self.remote("from"), self.remote("synced"))
        self.aws("s3", "cp", "--recursive", "--copy-props", "all", self.remote("synced"), self.remote("copied"))
        self.aws("s3", "mv", "--recursive", self.remote("copied"), self.remote("moved"))
        self.assertEqual(sorted(os.listdir(self.directory)), ["from", "moved", "synced"])
        self.has_tree(self.directory / "moved", files)
        self.assertEqual(self.head("moved/d/large")["Metadata"], {"city": "=?UTF-8?B?WsO8cmljaA==?="})
        tags = S3.get_object_tagging(**self.at("moved/uploaded large"))["TagSet"]
        self.assertEqual(tags, [{"Key": "t", "Value": "1"}])

    def test_the_common_runtime_uploads_with_newer_checksums(self):
        files = {"large": os.urandom(17 * MIB)}
        write_tree(self.local, files | {"config": b"[default]\ns3 =\n  preferred_transfer_client = crt\n"})
        for name in ("SHA512", "XXHASH3"):
            self.aws("s3", "cp", "--checksum-algorithm", name, "large", self.remote(name))
            self.aws("s3", "cp", self.remote(name) + "large", f"{name}/")
            self.has_tree(self.local / name, files)

    def run_program(self, *command, **environment):
        return super().run_program(*command, AWS_CONFIG_FILE=str(self.local / "config"), **environment)
