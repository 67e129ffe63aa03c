"""Chromium uploads files from a page on another origin, with a form and with `fetch`."""

import html
import http.server
import json
import os
import queue
import signal
import subprocess
import threading
import urllib.parse

from exchange import ProgramTest
from support import MIB, S3

NAME = "r\u00e9sum\u00e9 1+1.pdf"
# The file has every byte value, and lines that look like the boundaries of a form.
PIECE = bytes(range(256)) + b"\r\n------WebKitFormBoundary\r\n--\r\n"
REPEATS = 20_000
DATA = PIECE * REPEATS

PAGE = """<!doctype html><meta charset="utf-8">
<form method="post" enctype="multipart/form-data" action="{url}">
{fields}<input type="file" name="file"><input type="submit" name="after" value="Upload">
</form>
<script>
const form = document.forms[0], chosen = new DataTransfer();
chosen.items.add(new File(Array({repeats}).fill(new Uint8Array({piece})), {name}));
form.file.files = chosen.files;
{script}
</script>"""

FETCH = """fetch(form.action, {method: "POST", body: new FormData(form)})
    .then(async (response) => ({status: response.status, body: await response.text()}))
    .catch((error) => ({status: 0, body: error}))
    .then((result) => location.assign("/done?" + new URLSearchParams(result)));"""


class Site(http.server.BaseHTTPRequestHandler):
    """Serves the page, and records the query with which the browser arrives at /done."""

    def do_GET(self):
        url = urllib.parse.urlsplit(self.path)
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        if url.path == "/":
            self.wfile.write(self.server.page.encode())
        elif url.path == "/done":
            self.server.results.put(dict(urllib.parse.parse_qsl(url.query)))


class Browser(ProgramTest):
    def setUp(self):
        super().setUp()
        self.site = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Site))
        self.site.results = queue.Queue()
        self.origin = f"http://127.0.0.1:{self.site.server_port}"
        threading.Thread(target=self.site.serve_forever, daemon=True).start()
        self.addCleanup(self.site.shutdown)

    def visit(self, script, fields, most_bytes=8 * MIB):
        """Opens a page whose form has a signed policy, and returns what the browser reports."""
        conditions = [["content-length-range", 1, most_bytes], *({name: value} for name, value in fields.items())]
        form = S3.generate_presigned_post(self.bucket, "in box/${filename}", fields, conditions)
        inputs = [f'<input type="hidden" name="{n}" value="{html.escape(v)}">\n' for n, v in form["fields"].items()]
        file = {"repeats": REPEATS, "piece": list(PIECE), "name": json.dumps(NAME)}
        self.site.page = PAGE.format(url=form["url"], fields="".join(inputs), script=script, **file)
        flags = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]
        flags += ["--disable-background-networking", "--disable-component-update", f"--user-data-dir={self.local}"]
        # Its sandbox needs another user than root.
        flags += ["--no-sandbox"] if os.geteuid() == 0 else []
        with subprocess.Popen(["chromium", *flags, self.origin], start_new_session=True) as browser:
            try:
                return self.site.results.get(timeout=120)
            finally:
                os.killpg(browser.pid, signal.SIGKILL)

    def allow_the_site(self):
        rule = {"AllowedOrigins": [self.origin], "AllowedMethods": ["POST"]}
        S3.put_bucket_cors(Bucket=self.bucket, CORSConfiguration={"CORSRules": [rule]})

    def test_a_submitted_form_stores_the_file_and_leads_back_to_the_site(self):
        fields = {"success_action_redirect": f"{self.origin}/done", "x-amz-meta-from": "form"}
        result = self.visit("form.after.click();", fields)
        self.has_tree(self.directory, {f"in box/{NAME}": DATA})
        stored = self.head(f"in box/{NAME}")
        self.assertEqual(result, {"bucket": self.bucket, "key": f"in box/{NAME}", "etag": stored["ETag"]})
        self.assertEqual((stored["ContentType"], stored["Metadata"]), ("application/pdf", {"from": "form"}))

    def test_a_script_reads_the_response(self):
        self.allow_the_site()
        result = self.visit(FETCH, {"success_action_status": "201"})
        self.assertEqual(result["status"], "201", result)
        self.assertIn(f"<Key>in box/{NAME}</Key>", result["body"])
        self.has_tree(self.directory, {f"in box/{NAME}": DATA})

    def test_a_script_learns_that_its_file_is_too_large(self):
        self.allow_the_site()
        result = self.visit(FETCH, {}, most_bytes=MIB)
        self.assertEqual(result["status"], "400", result)
        self.assertIn("<Code>EntityTooLarge</Code>", result["body"])
        self.assertEqual(os.listdir(self.directory), [])
