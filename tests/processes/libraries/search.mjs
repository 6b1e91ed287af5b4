// Runs redis-om against a store. The arguments are the directory of the packages, and the address.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

const [modules, address] = process.argv.slice(2);
const require = createRequire(`${modules}/`);
const { Repository, Schema } = require("redis-om");
const redis = await createRequire(require.resolve("redis-om"))("redis").createClient({ url: `redis://${address}` }).connect();

for (const dataStructure of ["JSON", "HASH"]) {
  const fields = {
    artist: { type: "string" },
    title: { type: "text" },
    year: { type: "number", sortable: true },
    genres: { type: "string[]" },
    isLive: { type: "boolean" },
    place: { type: "point" },
  };
  const albums = new Repository(new Schema(`album${dataStructure}`, fields, { dataStructure }), redis);
  await albums.dropIndex();
  await albums.createIndex();
  for (const [at, title] of ["Running Wild", "Quiet Nights", "The Runner's Song"].entries()) {
    const place = { longitude: 13 + at, latitude: 52 };
    await albums.save({ artist: `A & B-${at % 2}`, title, year: 2000 + at, genres: ["rock", `g ${at}`], isLive: at === 1, place });
  }
  const years = async (search) => (await search.sortDescending("year").return.all()).map((album) => album.year);
  assert.deepEqual(await years(albums.search().where("artist").equals("A & B-0")), [2002, 2000]);
  assert.deepEqual(await years(albums.search().where("title").matches("run").or("isLive").is.true()), [2001, 2000]);
  assert.deepEqual(await years(albums.search().where("title").matches("quite", { fuzzyMatching: true, levenshteinDistance: 2 })), [2001]);
  assert.deepEqual(await years(albums.search().where("genres").not.contains("g 1").and("year").gt(2000)), [2002]);
  assert.deepEqual(await years(albums.search().where("place").inRadius((it) => it.origin(13, 52).radius(80).km)), [2001, 2000]);
  assert.equal(await albums.search().return.count(), 3);
  console.log("ok", dataStructure);
}
await redis.quit();
