// The AWS SDK for JavaScript with its default addressing. Arguments: endpoint, bucket, key id, secret.
const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const { Agent } = require("node:http");
const { S3, PutObjectCommand } = require("@aws-sdk/client-s3");
const { Upload } = require("@aws-sdk/lib-storage");
const { createPresignedPost } = require("@aws-sdk/s3-presigned-post");
const { getSignedUrl } = require("@aws-sdk/s3-request-presigner");

const MIB = 1 << 20;
const [endpoint, Bucket, accessKeyId, secretAccessKey] = process.argv.slice(2);

// Stands for a wildcard record in DNS, and fails unless the SDK puts the bucket into the host name.
function lookup(host, options, done) {
  assert.equal(host, `${Bucket}.${new URL(endpoint).hostname}`);
  done(null, options.all ? [{ address: "127.0.0.1", family: 4 }] : "127.0.0.1", 4);
}

async function main() {
  const client = new S3({
    endpoint,
    region: "us-east-1",
    credentials: { accessKeyId, secretAccessKey },
    requestHandler: { httpAgent: new Agent({ keepAlive: true, lookup }) },
  });
  const photo = { Bucket, Key: "photo" };
  await client.putObject({ ...photo, Body: "a photo", Tagging: "kind=cat" });
  assert.deepEqual((await client.getObjectTagging(photo)).TagSet, [{ Key: "kind", Value: "cat" }]);
  await client.copyObject({ Bucket, Key: "a b+ü/copy", CopySource: `${Bucket}/photo` });
  await client.deleteObject({ Bucket, Key: "archive/old" });

  const large = { Bucket, Key: "large" };
  const Body = randomBytes(6 * MIB);
  await new Upload({ client, params: { ...large, Body } }).done();
  const part = await client.getObject({ ...large, PartNumber: 2 });
  assert.ok(Body.subarray(5 * MIB).equals(await part.Body.transformToByteArray()));
  const attributes = await client.getObjectAttributes({ ...large, ObjectAttributes: ["ObjectParts", "ETag"] });
  assert.equal(attributes.ObjectParts.TotalPartsCount, 2);

  const rule = { Status: "Enabled", Filter: { Prefix: "photo" }, Expiration: { Date: new Date("2200-01-01") } };
  await client.putBucketLifecycleConfiguration({ Bucket, LifecycleConfiguration: { Rules: [rule] } });
  assert.match((await client.headObject(photo)).Expiration, /2200/);
  assert.equal((await client.listObjectsV2({ Bucket })).KeyCount, 3);
  assert.equal((await client.listObjectVersions({ Bucket })).Versions.length, 3);

  const url = await getSignedUrl(client, new PutObjectCommand({ Bucket, Key: "signed" }));
  const form = await createPresignedPost(client, { Bucket, Key: "posted" });
  console.log(JSON.stringify({ url, form }));
  client.destroy();
}

main();
