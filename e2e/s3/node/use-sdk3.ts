// Uses the bucket with the AWS SDK for JavaScript 3 and its default settings.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { GetObjectCommand, PutObjectCommand, S3, UploadPartCommand } from "@aws-sdk/client-s3";
import { Upload } from "@aws-sdk/lib-storage";
import { createPresignedPost } from "@aws-sdk/s3-presigned-post";
import { getSignedUrl } from "@aws-sdk/s3-request-presigner";
import { despiteKills, ENDPOINT, expectStatus, place, postOf, urlOf } from "./store.ts";

const s3 = new S3({ endpoint: ENDPOINT, forcePathStyle: true });

/** The SDK does not repeat a download whose connection breaks within the body. */
function read(name: string): Promise<Buffer> {
  return despiteKills(async () => {
    const object = await s3.getObject(place(name));
    assert(object.Body);
    return Buffer.from(await object.Body.transformToByteArray());
  });
}

async function checkParts(): Promise<void> {
  const data = randomBytes(11 << 20);
  const upload = await new Upload({ client: s3, params: { ...place("parts"), Body: data } }).done();
  assert.match(String(upload.ETag), /-3"$/);
  assert(data.equals(await read("parts")));
  assert.equal(upload.Location, urlOf("parts"));
}

async function checkPresignedUrls(): Promise<void> {
  const putUrl = await getSignedUrl(s3, new PutObjectCommand(place("a b+ü")));
  await expectStatus(200, putUrl, { method: "PUT", body: "text" });
  const getUrl = await getSignedUrl(s3, new GetObjectCommand(place("a b+ü")));
  assert.equal(await expectStatus(200, getUrl), "text");
  // The SDK would notice if the checksum in the URL, which is that of an empty body, had been stored.
  assert.equal(String(await read("a b+ü")), "text");
}

async function checkPresignedPart(): Promise<void> {
  const creation = await s3.createMultipartUpload(place("part"));
  const upload = { ...place("part"), UploadId: creation.UploadId };
  const url = await getSignedUrl(s3, new UploadPartCommand({ ...upload, PartNumber: 1 }));
  await expectStatus(200, url, { method: "PUT", body: "the only part" });
  const listing = await s3.listParts(upload);
  const part = { PartNumber: 1, ETag: listing.Parts?.[0].ETag };
  await s3.completeMultipartUpload({ ...upload, MultipartUpload: { Parts: [part] } });
  assert.equal(String(await read("part")), "the only part");
}

async function checkForm(): Promise<void> {
  const form = await createPresignedPost(s3, place("form"));
  await expectStatus(204, form.url, postOf(form, "text"));
  assert.equal(String(await read("form")), "text");
  form.fields.key = place("other").Key;
  await expectStatus(403, form.url, postOf(form, "text"));
  await assert.rejects(s3.headObject(place("other")), { name: "NotFound" });
}

async function checkPublicRead(): Promise<void> {
  await s3.putObject({ ...place("private"), Body: "secret" });
  await s3.putObject({ ...place("public"), Body: "logo", ACL: "public-read" });
  await expectStatus(403, urlOf("private"));
  assert.equal(await expectStatus(200, urlOf("public")), "logo");
  // Applications add such a query to get past caches.
  assert.equal(await expectStatus(200, `${urlOf("public")}?1612345678`), "logo");
  await s3.putObjectAcl({ ...place("public"), ACL: "private" });
  await expectStatus(403, urlOf("public"));
}

await checkParts();
await checkPresignedUrls();
await checkPresignedPart();
await checkForm();
await checkPublicRead();
