// Uses the store that ../clients.sh provides with the AWS SDK for JavaScript 3 and its default settings.

import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { DynamoDB, ResourceInUseException, waitUntilTableExists } from "@aws-sdk/client-dynamodb";
import { DynamoDBDocument, paginateScan } from "@aws-sdk/lib-dynamodb";

const TableName = process.env.TABLE_NAME ?? assert.fail("TABLE_NAME must be set");
const KILLS_FILE = process.env.KILLS_FILE ?? assert.fail("KILLS_FILE must be set");
const CHANGES = Object.entries({ payer: -1, payee: 1 });

const client = new DynamoDB();
const documents = DynamoDBDocument.from(client);

async function createTable(): Promise<void> {
  try {
    await client.createTable({
      TableName,
      AttributeDefinitions: [{ AttributeName: "id", AttributeType: "S" }],
      KeySchema: [{ AttributeName: "id", KeyType: "HASH" }],
      BillingMode: "PAY_PER_REQUEST",
    });
  } catch (error) {
    // The SDK repeats a request whose answer is lost, and then finds its own table.
    if (!(error instanceof ResourceInUseException)) throw error;
  }
  await waitUntilTableExists({ client, maxWaitTime: 60 }, { TableName });
}

/** The SDK gives each transaction a token, so that it counts once however often it is sent. */
async function transferUntilKill(): Promise<void> {
  const TransactItems = CHANGES.map(([id, change]) => ({
    Update: {
      TableName,
      Key: { id },
      UpdateExpression: "ADD balance :change",
      ExpressionAttributeValues: { ":change": change },
    },
  }));
  const formerSize = statSync(KILLS_FILE).size;
  let isLast = false;
  for (let transfers = 1; !isLast; transfers++) {
    isLast = statSync(KILLS_FILE).size > formerSize;
    await documents.transactWrite({ TransactItems });
    for (const [id, change] of CHANGES) {
      assert.deepEqual((await documents.get({ TableName, Key: { id } })).Item, { id, balance: change * transfers });
    }
  }
}

async function checkTypesAndCondition(): Promise<void> {
  const Key = { id: "types" };
  const Item = {
    ...Key,
    large: 10n ** 30n,
    bytes: Uint8Array.of(0, 255),
    list: [null, true, { ü: "" }],
    set: new Set([1.5, 2]),
  };
  await documents.put({ TableName, Item });
  const refusedPut = documents.put({ TableName, Item: Key, ConditionExpression: "attribute_not_exists(id)" });
  await assert.rejects(refusedPut, { name: "ConditionalCheckFailedException" });
  assert.deepEqual((await documents.get({ TableName, Key })).Item, Item);
}

async function checkPages(): Promise<void> {
  const ids: string[] = [];
  for await (const page of paginateScan({ client: documents, pageSize: 1 }, { TableName })) {
    ids.push(...(page.Items ?? []).map((item) => item.id));
  }
  assert.deepEqual(ids.sort(), ["payee", "payer", "types"]);
}

await createTable();
await transferUntilKill();
await checkTypesAndCondition();
await checkPages();
