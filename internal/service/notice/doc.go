// Package notice delivers short texts to users, wherever they are logged in.
//
// A user's notices are the message group .notices/UID in the shared file system, which the first notice creates. Only
// root can read or write it, so users reach it through the Service, which names the sender. The group's one named
// reader marks what the user has read. After each notice the Service rewrites an object of the cluster state, on which
// waiting requests sleep.
//
// Terminals runs on every node with users. It is a client of the control API, in the name of each user who is logged in.
//
// Invariants:
//   - The limits on unread notices keep them within the group's retention.
//   - A notice counts as read only after a terminal has taken all of it, or the user has asked for that.
//
// Failures: a notice whose sender's daemon dies before it has rewritten the object appears with the next notice or login.
// One that was shown but not marked is shown again.
package notice
