// Uses the bucket with the AWS SDK for JavaScript 2 and its default settings.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import S3 from "aws-sdk/clients/s3.js";
import { BUCKET, ENDPOINT, expectStatus, place, postOf, urlOf } from "./store.ts";

const s3 = new S3({ endpoint: ENDPOINT, s3ForcePathStyle: true });

/** The SDK's own getObject never ends if its connection breaks within the body, so it only reads a few bytes here. */
function read(name: string): Promise<string> {
  return expectStatus(200, s3.getSignedUrl("getObject", place(name)));
}

async function checkParts(): Promise<void> {
  const data = randomBytes(6 << 20).toString("hex");
  const upload = await s3.upload({ ...place("parts"), Body: data }).promise();
  assert.match(upload.ETag, /-3"$/);
  assert.equal(upload.Location, urlOf("parts"));
  assert(data === (await read("parts")), "the object must equal the data");
}

async function checkPresignedUrls(): Promise<void> {
  const url = s3.getSignedUrl("putObject", { ...place("a b+ü"), ContentType: "image/png" });
  assert(new URL(url).searchParams.has("AWSAccessKeyId"), "the URL must have Signature Version 2");
  await expectStatus(200, url, { method: "PUT", body: "picture", headers: { "Content-Type": "image/png" } });
  await expectStatus(403, url, { method: "PUT", body: "page", headers: { "Content-Type": "text/html" } });
  const head = await s3.headObject(place("a b+ü")).promise();
  assert.equal(head.ContentType, "image/png");
  assert.equal(await read("a b+ü"), "picture");
}

async function checkForm(): Promise<void> {
  const form = s3.createPresignedPost({
    Bucket: BUCKET,
    Fields: { key: place("form").Key },
    Conditions: [["content-length-range", 1, 10]],
  });
  await expectStatus(204, form.url, postOf(form, "short"));
  assert.match(await expectStatus(400, form.url, postOf(form, "more than ten bytes")), /EntityTooLarge/);
  const object = await s3.getObject(place("form")).promise();
  assert.equal(String(object.Body), "short");
}

await checkParts();
await checkPresignedUrls();
await checkForm();
