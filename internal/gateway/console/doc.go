// Package console serves the web console: the pages in the directory assets, and the JSON that they request.
//
// A login link carries a token that a browser exchanges, once, for a session. A session belongs to the local user
// who asked for the link. It calls the control API over a connection with that user's credentials, and reaches
// files through package sharefs as that user. What needs more, such as applying a Compose file, runs as a subcommand
// in a process of that user.
//
// # Invariants
//
//   - The server listens only while a link or a session exists, and for a few seconds after.
//   - The console grants no rights of its own. The pages hide buttons only as a courtesy.
//   - Tokens appear in no log, and the server keeps only their hashes. There are no cookies.
//   - A request with a foreign Host or Origin is refused before its token is examined.
//   - A WebSocket, for a terminal or a screen, must also have an Origin. It counts as a request of its session.
//   - An anonymous connection never displaces one that a session has used.
//   - No change follows a symbolic link.
//   - A user's file leaves the server only as an attachment or as a JSON string. File names travel percent-encoded,
//     because they need not be UTF-8.
//
// # Lock order
//
// Server.mu comes before connections.mu. Neither is held during a request.
//
// # Failure
//
// Sessions live in memory and end with the daemon. The end of a session interrupts its requests, and hangs up its
// terminals. An interrupted upload or restore changes nothing.
package console
