// Makes round trips with minio-js, in its default settings. Usage: node minio.cjs HOST:PORT BUCKET
const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const { Readable } = require("node:stream");
const { buffer } = require("node:stream/consumers");
const { Client } = require("minio");

async function main(address, bucket) {
  const [endPoint, port] = address.split(":");
  const s3 = new Client({ endPoint, port: Number(port), accessKey: process.env.AWS_ACCESS_KEY_ID, secretKey: process.env.AWS_SECRET_ACCESS_KEY });
  const holds = async (key, content) => assert.ok(content.equals(await buffer(await s3.getObject(bucket, key))), key);
  const names = async (listing) => (await listing.toArray()).map((o) => o.name ?? o.key);
  const large = randomBytes(65 << 20); // two parts
  const small = large.subarray(0, 1000);

  assert.deepEqual((await s3.listBuckets()).map((b) => b.name), [bucket]);
  assert.equal(await s3.bucketExists("missing"), false);
  await s3.initiateNewMultipartUpload(bucket, "large", {}); // putObject resumes it
  assert.deepEqual(await names(s3.listIncompleteUploads(bucket, "", true)), ["large"]);
  await s3.putObject(bucket, "large", Readable.from([large]), large.length);
  await holds("large", large);
  await s3.putObject(bucket, "d/unknown size", Readable.from([small]));
  await s3.copyObject(bucket, "copy", `/${bucket}/d/unknown size`);
  await holds("copy", small);
  assert.equal((await fetch(await s3.presignedPutObject(bucket, "signed"), { method: "PUT", body: small })).status, 200);
  assert.equal((await s3.statObject(bucket, "signed")).size, small.length);

  const all = ["copy", "d/unknown size", "large", "signed"];
  assert.deepEqual(await names(s3.listObjectsV2(bucket, "", true)), all);
  assert.deepEqual(await names(s3.listObjects(bucket, "", true, { IncludeVersion: true })), all);
  await s3.removeObjects(bucket, all);
}

main(process.argv[2], process.argv[3]);
