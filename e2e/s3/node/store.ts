// The bucket that ../clients.sh provides, and requests to it without an SDK.

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";

export const ENDPOINT = variable("AWS_ENDPOINT_URL");
export const BUCKET = variable("BUCKET_NAME");
export const PREFIX = variable("PREFIX");

// A killed server leaves the route within a fraction of a second.
const ATTEMPTS_MAX = 10;
const PAUSE_MS = 200;
// These are the words of Node.js and of Chromium.
const BROKEN_CONNECTION = /ECONNRESET|ECONNREFUSED|EPIPE|UND_ERR_SOCKET|net::ERR_(CONNECTION_|SOCKET_|EMPTY_RESPONSE)/;

export interface SignedForm {
  url: string;
  fields: Record<string, string>;
}

export function place(name: string): { Bucket: string; Key: string } {
  return { Bucket: BUCKET, Key: `${PREFIX}/${name}` };
}

export function urlOf(name: string): string {
  return `${ENDPOINT}/${BUCKET}/${PREFIX}/${name}`;
}

/** Repeats the action if its connection breaks. Any other error is final. */
export async function despiteKills<T>(action: () => Promise<T>): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await action();
    } catch (error) {
      if (attempt === ATTEMPTS_MAX || !isBrokenConnection(error)) throw error;
      await setTimeout(PAUSE_MS);
    }
  }
}

/** Returns the body of the answer, which must have this status. */
export function expectStatus(status: number, url: string, request: RequestInit = {}): Promise<string> {
  return despiteKills(async () => {
    const response = await fetch(url, request);
    const text = await response.text();
    assert.equal(response.status, status, `${url} answered ${response.status}, not ${status}: ${text}`);
    return text;
  });
}

export function postOf(form: SignedForm, content: string): RequestInit {
  const body = new FormData();
  for (const [name, value] of Object.entries(form.fields)) {
    body.append(name, value);
  }
  body.append("file", new Blob([content]));
  return { method: "POST", body };
}

function isBrokenConnection(error: unknown): boolean {
  if (!(error instanceof Error)) return false;
  const description = "code" in error ? String(error.code) : error.message;
  return BROKEN_CONNECTION.test(description) || isBrokenConnection(error.cause);
}

function variable(name: string): string {
  const value = process.env[name];
  assert(value, `${name} must be set`);
  return value;
}
