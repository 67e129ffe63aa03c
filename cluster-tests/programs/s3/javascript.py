"""The AWS SDK for JavaScript. javascript.cjs makes the calls."""

import json
from pathlib import Path

from exchange import CLIENTS, Exchange, ProgramTest, write_tree
from support import AUTHORITY, ENDPOINT, SECOND_ENDPOINT


class JavaScript(Exchange, ProgramTest):
    def sdk(self, call, *arguments, endpoint=ENDPOINT):
        environment = {"NODE_PATH": CLIENTS / "javascript/node_modules", "NODE_EXTRA_CA_CERTS": AUTHORITY}
        program = Path(__file__).with_suffix(".cjs")
        return self.run_program("node", program, endpoint, self.bucket, call, *arguments, **environment)

    def upload(self, directory, prefix):
        self.sdk("upload", prefix, directory, endpoint=SECOND_ENDPOINT)

    def download(self, prefix, directory):
        self.sdk("download", prefix, directory)

    def move(self, source, target):
        self.sdk("move", source, target)

    def remove_bucket(self):
        self.sdk("removeBucket")

    def test_presigned_requests_work_with_the_default_settings(self):
        files = self.odd_files()
        write_tree(self.local / "source", files)
        self.sdk("presigned", "up", "source")
        self.has_tree(self.directory / "up", files)

    def test_forms_are_uploaded(self):
        # A form cannot carry a lone carriage return or line feed.
        files = {key: data for key, data in self.odd_files().items() if not key.startswith("Icon")}
        write_tree(self.local / "source", files)
        self.sdk("post", "up", "source")
        self.has_tree(self.directory / "up", files)

    def test_replacing_metadata_keeps_a_file_private(self):
        self.put("private")
        with self.stays_private("private"):
            self.assertEqual(json.loads(self.sdk("setMetadata", "private")), {"color": "green"})
