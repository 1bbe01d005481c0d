// Package access authenticates nodes and users. Gate admits peers and audits refusals. Authority signs
// certificates and credentials, which Certificate and Logins renew. Callers and Accounts identify the local
// processes that call the control API.
//
// Invariants: storage nodes are trusted completely, and other nodes may call only the methods listed for their
// role. What any node can make this one write to the audit log is rate-limited.
package access
