// An OpenID provider. The working directory has its key, its certificate, and a file for each account.
import { existsSync, readFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "/opt/unum-oidc/node_modules/oidc-provider/lib/index.js";

const provider = new Provider("https://127.0.0.1:9400", {
  features: { deviceFlow: { enabled: true } },
  claims: { openid: ["sub"], email: ["email", "email_verified"] },
  rotateRefreshToken: true,
  pkce: { required: () => true },
  clients: [{
    client_id: "unum", client_secret: "made up&secret", response_types: [], redirect_uris: [],
    grant_types: ["urn:ietf:params:oauth:grant-type:device_code", "refresh_token"],
  }, {
    client_id: "web", client_secret: "made up&secret", redirect_uris: ["http://localhost:7405/login", "http://127.0.0.1:7404/"],
    grant_types: ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code", "refresh_token"],
  }],
  findAccount: (_, sub) => existsSync(sub) ? { accountId: sub, claims: () => ({ sub, email: `${sub}@example.org`, email_verified: true }) } : undefined,
});
provider.on("grant.success", (ctx) => ctx.oidc.params.grant_type === "refresh_token" && console.log("refreshed"));
createServer({ key: readFileSync("key"), cert: readFileSync("cert") }, provider.callback()).listen(9400, "127.0.0.1", () => console.log("listening"));
