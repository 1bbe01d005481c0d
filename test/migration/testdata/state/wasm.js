// Node.js allocates a memory protection key at its start, and first uses it for WebAssembly.
const fs = require("fs");
fs.writeFileSync("ready", "");
const timer = setInterval(() => {
  if (fs.existsSync("stop")) {
    clearInterval(timer);
    // One function that does nothing.
    new WebAssembly.Module(Buffer.from("0061736d01000000010401600000030201000a040102000b", "hex"));
    console.log("compiled");
  }
}, 100);
