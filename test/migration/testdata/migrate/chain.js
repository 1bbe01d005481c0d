// Timers, a thread and files of libuv. Ends when there is a file "stop".
const fs = require("fs"), assert = require("assert"), { Worker } = require("worker_threads");
const worker = new Worker("const p = require('worker_threads').parentPort; let n = 0; p.on('message', () => p.postMessage(++n))", { eval: true });
let rounds = 0;
worker.on("message", async (n) => {
  assert.equal(n, ++rounds);
  await fs.promises.appendFile("ready", "x");
  assert.equal(fs.statSync("ready").size, rounds);
  if (!fs.existsSync("stop")) return setTimeout(() => worker.postMessage(0), 100);
  console.log("in step");
  process.exit(7);
});
worker.postMessage(0);
