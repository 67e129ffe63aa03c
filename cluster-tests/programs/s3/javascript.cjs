// Uses the AWS SDK for JavaScript with the settings of docs/s3.md, and without retries.
//
//   node javascript.cjs ENDPOINT BUCKET CALL ARGUMENT...

const assert = require("node:assert/strict");
const fs = require("node:fs");
const path = require("node:path");
const sdk = require("@aws-sdk/client-s3");
const { createPresignedPost } = require("@aws-sdk/s3-presigned-post");
const { getSignedUrl } = require("@aws-sdk/s3-request-presigner");

const [endpoint, Bucket, call, ...parameters] = process.argv.slice(2);
const s3 = new sdk.S3({ endpoint, region: "us-east-1", forcePathStyle: true, maxAttempts: 1 });
const PART_BYTES = 5 << 20;

// Yields the key and the local path of each file below a directory.
function* files(prefix, directory) {
  for (const entry of fs.readdirSync(directory, { withFileTypes: true })) {
    const found = [`${prefix}/${entry.name}`, path.join(directory, entry.name)];
    yield* entry.isDirectory() ? files(...found) : [found];
  }
}

// The small pages make odd keys end a page.
async function keys(Prefix) {
  const found = [];
  for await (const page of sdk.paginateListObjectsV2({ client: s3, pageSize: 3 }, { Bucket, Prefix })) {
    found.push(...(page.Contents ?? []).map((object) => object.Key));
  }
  return found;
}

async function remove(names) {
  const result = await s3.deleteObjects({ Bucket, Delete: { Objects: names.map((Key) => ({ Key })) } });
  assert.deepEqual(result.Errors ?? [], []);
  assert.deepEqual(result.Deleted.map((object) => object.Key).sort(), [...names].sort());
}

async function uploadInParts(Key, data, sendPart) {
  const { UploadId } = await s3.createMultipartUpload({ Bucket, Key });
  const { Uploads } = await s3.listMultipartUploads({ Bucket, Prefix: Key });
  assert.deepEqual(Uploads.map((upload) => upload.Key), [Key]);
  const Parts = [];
  for (let at = 0; at < data.length; at += PART_BYTES) {
    const PartNumber = Parts.length + 1;
    const ETag = await sendPart({ Bucket, Key, UploadId, PartNumber }, data.subarray(at, at + PART_BYTES));
    Parts.push({ PartNumber, ETag });
  }
  const completed = await s3.completeMultipartUpload({ Bucket, Key, UploadId, MultipartUpload: { Parts } });
  assert.equal(completed.Key, Key);
}

async function fetched(url, options) {
  const response = await fetch(url, options);
  const data = Buffer.from(await response.arrayBuffer());
  assert.ok(response.ok, `${url}: ${response.status} ${response.ok || data}`);
  return { data, headers: response.headers };
}

async function sendSigned(method, command, body) {
  return fetched(await getSignedUrl(s3, command), { method, body });
}

const calls = {
  async upload(prefix, directory) {
    for (const [Key, local] of files(prefix, directory)) {
      const data = fs.readFileSync(local);
      if (data.length > PART_BYTES || Key.endsWith("\r")) {
        await uploadInParts(Key, data, async (part, Body) => (await s3.uploadPart({ ...part, Body })).ETag);
      } else {
        await s3.putObject({ Bucket, Key, Body: fs.createReadStream(local), ContentLength: data.length });
      }
    }
  },

  async download(prefix, directory) {
    for (const Key of (await keys(`${prefix}/`)).filter((key) => !key.endsWith("/"))) {
      const local = path.join(directory, Key.slice(prefix.length));
      const data = await (await s3.getObject({ Bucket, Key })).Body.transformToByteArray();
      assert.equal((await s3.headObject({ Bucket, Key })).ContentLength, data.length);
      fs.mkdirSync(path.dirname(local), { recursive: true });
      fs.writeFileSync(local, data);
    }
  },

  async move(source, target) {
    const names = await keys(`${source}/`);
    for (const name of names) {
      const CopySource = `${Bucket}/${encodeURIComponent(name)}`;
      await s3.copyObject({ Bucket, Key: target + name.slice(source.length), CopySource });
    }
    await remove(names);
  },

  async removeBucket() {
    await remove(await keys(""));
    await s3.deleteBucket({ Bucket });
  },

  async presigned(prefix, directory) {
    for (const [Key, local] of files(prefix, directory)) {
      const data = fs.readFileSync(local);
      if (data.length > PART_BYTES) {
        const sendPart = async (part, body) => sendSigned("PUT", new sdk.UploadPartCommand(part), body);
        await uploadInParts(Key, data, async (part, body) => (await sendPart(part, body)).headers.get("etag"));
      } else {
        await sendSigned("PUT", new sdk.PutObjectCommand({ Bucket, Key }), data);
      }
      assert.ok(data.equals((await sendSigned("GET", new sdk.GetObjectCommand({ Bucket, Key }))).data), Key);
    }
  },

  async post(prefix, directory) {
    for (const [Key, local] of files(prefix, directory)) {
      const { url, fields } = await createPresignedPost(s3, { Bucket, Key });
      const body = new FormData();
      Object.entries(fields).forEach(([name, value]) => body.append(name, value));
      body.append("file", new Blob([fs.readFileSync(local)]));
      await fetched(url, { method: "POST", body });
    }
  },

  async setMetadata(Key) {
    const change = { MetadataDirective: "REPLACE", Metadata: { color: "green" } };
    await s3.copyObject({ Bucket, Key, CopySource: `${Bucket}/${Key}`, ...change });
    console.log(JSON.stringify((await s3.headObject({ Bucket, Key })).Metadata));
  },
};

calls[call](...parameters).finally(() => s3.destroy());
