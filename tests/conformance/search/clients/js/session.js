// Tests Elasticsearch's JavaScript client. The argument is its major version.
const assert = require("node:assert/strict");

const major = process.argv[2];
const { Client } = require(`elasticsearch${major}`);
const client = new Client({ node: process.env.ELASTICSEARCH_URL });
const index = `javascript-${major}`;
// Version 7 wraps the bodies of requests and responses.
const request = (body) => (major === "7" ? { index, body } : { index, ...body });
const result = async (response) => (major === "7" ? (await response).body : response);

const checks = {
  async info() {
    assert.equal((await result(client.info())).version.number.split(".")[0], major);
    assert.equal((await result(client.cluster.health({ wait_for_status: "green" }))).status, "green");
  },
  async bulk() {
    await client.indices.create(request({ mappings: { properties: { number: { type: "integer" } } } }));
    const datasource = Array.from({ length: 25 }, (_, number) => ({ number }));
    const onDocument = ({ number }) => ({ index: { _index: index, _id: `${number}` } });
    assert.equal((await client.helpers.bulk({ datasource, onDocument, refreshOnCompletion: index })).successful, 25);
  },
  async search() {
    const found = await client.helpers.search(request({ query: { range: { number: { gte: 23 } } }, sort: ["number"] }));
    assert.deepEqual(found.map((each) => each.number), [23, 24]);
  },
  async scroll() {
    const numbers = new Set();
    for await (const { number } of client.helpers.scrollDocuments({ index, size: 10 })) numbers.add(number);
    assert.equal(numbers.size, 25);
  },
  async errors() {
    await client.indices.delete({ index });
    assert.equal(await result(client.indices.exists({ index })), false);
    await assert.rejects(client.count({ index }), (error) => error.body.error.type === "index_not_found_exception");
  },
};

(async () => {
  const results = {};
  for (const [name, check] of Object.entries(checks)) results[name] = await check().then(() => "ok", String);
  console.log(JSON.stringify(results));
  await client.close();
})();
