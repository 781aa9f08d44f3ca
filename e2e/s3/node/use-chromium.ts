// Uploads files from an HTML form in the Chromium that the argument names.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { GetObjectCommand, S3 } from "@aws-sdk/client-s3";
import { createPresignedPost } from "@aws-sdk/s3-presigned-post";
import { getSignedUrl } from "@aws-sdk/s3-request-presigner";
import { chromium, type Response } from "playwright-core";
import { BUCKET, despiteKills, ENDPOINT, expectStatus, PREFIX, place, type SignedForm } from "./store.ts";

const FILE_BYTES_MAX = 3 << 20;

const s3 = new S3({ endpoint: ENDPOINT, forcePathStyle: true });
const application = createServer((_, response) => {
  response.setHeader("Content-Type", "text/html; charset=utf-8");
  response.end("<!doctype html><title>Shop</title>");
});
await once(application.listen(0, "127.0.0.1"), "listening");
const origin = `http://127.0.0.1:${(application.address() as AddressInfo).port}`;
const browser = await chromium.launch({
  executablePath: process.argv[2],
  // No name is resolved, so the browser reaches nothing but loopback.
  args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
});

function signForm(): Promise<SignedForm> {
  return createPresignedPost(s3, {
    Bucket: BUCKET,
    Key: `${PREFIX}/\${filename}`,
    Fields: { success_action_redirect: `${origin}/done`, "Content-Type": "text/plain", "x-amz-meta-user": "ann" },
    Conditions: [["content-length-range", 1, FILE_BYTES_MAX]],
  });
}

/** The button has a name, as in Amazon's example, so a field that the policy does not name follows the file. */
function htmlOf(form: SignedForm): string {
  const inputs = Object.entries(form.fields).map(([name, value]) => `<input hidden name="${name}" value="${value}">`);
  return `<form action="${form.url}" method="post" enctype="multipart/form-data">
    ${inputs.join("")} <input type="file" name="file"> <input type="submit" name="submit" value="Upload">
  </form>`;
}

/** Returns the answer that the browser shows in the end. */
function submit(form: SignedForm, name: string, content: string): Promise<Response> {
  return despiteKills(async () => {
    const page = await browser.newPage();
    await page.goto(origin);
    await page.setContent(htmlOf(form));
    await page.setInputFiles("[type=file]", { name, mimeType: "text/plain", buffer: Buffer.from(content) });
    const [response] = await Promise.all([page.waitForNavigation(), page.click("[type=submit]")]);
    assert(response);
    return response;
  });
}

async function checkUpload(): Promise<void> {
  const name = "Grüße & 100%.txt";
  const content = randomBytes(1 << 20).toString("hex");
  const response = await submit(await signForm(), name, content);
  assert.equal(response.status(), 200);
  const target = new URL(response.url());
  const head = await s3.headObject(place(name));
  assert.equal(target.origin + target.pathname, `${origin}/done`);
  assert.deepEqual(Object.fromEntries(target.searchParams), { bucket: BUCKET, key: place(name).Key, etag: head.ETag });
  assert.equal(head.ContentType, "text/plain");
  assert.deepEqual(head.Metadata, { user: "ann" });
  const url = await getSignedUrl(s3, new GetObjectCommand(place(name)));
  assert(content === (await expectStatus(200, url)), "the object must equal the file");
}

async function checkRefusal(form: SignedForm, content: string, status: number): Promise<void> {
  const response = await submit(form, "refused.txt", content);
  assert.equal(response.status(), status);
  await assert.rejects(s3.headObject(place("refused.txt")), { name: "NotFound" });
}

try {
  await checkUpload();
  const form = await signForm();
  await checkRefusal(form, "x".repeat(FILE_BYTES_MAX + 1), 400);
  form.fields["x-amz-meta-user"] = "bob";
  await checkRefusal(form, "text", 403);
} finally {
  await browser.close();
  application.close();
}
