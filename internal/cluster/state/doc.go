// Package state is the replicated state machine that holds the cluster state: the cluster's name,
// members, join tokens, users, keys and values, jobs, batch queue, shares, audit log and access rules.
//
// # Terms
//
// A member is a machine that was assigned a node ID. A token lets machines join; only the hash of its
// secret is stored. Cluster time is the time of day carried in a command; the machine reads no clock.
// The revision counts changes, and the history lists what changed at each recent revision. The
// proposing node authenticates a command's principal, and Rights decides what it may do. The audit
// log lists administrative actions and refusals.
//
// # Keys
//
// All keys begin with the group's prefix. Numbers are eight bytes, big endian. Values are CBOR
// structs with integer keys, except for events (appendEvents).
//
//	'i'                    Info: name and keys
//	'c'                    Counters
//	'n' node               Member
//	't' token              Token
//	'j' job                jobstate.Stored
//	'f' revision job       finished jobs, in order of completion
//	'g' job                launch specification of a job that restarts if its node is lost
//	's' job                restartable jobs that are waiting
//	'o' node client        bookkeeping for a client of the state machine
//	'r' node client seq    Result of a command, until acknowledged
//	'k' key                Key: a value written by Put
//	'q' uid, or 1<<32      usage of a user's keys, or of the settings; 2<<32: of floating addresses
//	'p' uid                User
//	'w' name               the user's uid
//	'l' hash               LoginToken
//	'e' revision           events of the command that produced this revision
//	'a' ring slot          Audit; ring 0 holds actions, ring 1 refusals
//	'm' number             Volume; the root volume's only after its first change
//	'W' name               the volume's number
//	'Y' parent number      the name of a volume that is mounted in another
//	'V' revision           the number of the volume whose last change or deletion that was
//	'b'                    the owner of each page of PIDs
//	'x' 0, or node         the ID mapping table; a node's accounts
//	'y' name               Share
//	'z' ID                 AccessKey
//	'u', 'v', 'd', 'h'     obsolete layouts of clients and events; cleared
//
// The queue's keys follow. "last" is the highest job ID of a submission.
//
//	'S' last               submission, finished or not
//	'O' last               unfinished submissions
//	'U' uid                Footprint of a user's unfinished submissions
//	'K' uid token          ID of the submission that has the token
//	'L' uid hash           launch specification
//	'N' uid hash           how many unfinished submissions share it
//	'D' submission         how many dependencies of unfinished submissions name it
//	'T' job                queuestate.Task
//	'C' node               queuestate.Capacity
//	'R' job                queuestate.Record
//	'E' time               "last" of the submissions in the history, in order of finishing
//	'P' uid program        what the program's latest completed runs used
//	'H' hour uid           queuestate.Usage
//	'A' uid job            claim: what an unfinished job outside the queue holds
//
// # Invariants
//
//   - Apply depends only on the state, the index and the command. Anything cached between commands
//     affects speed only.
//   - A replica applies nothing once the cluster's rule version exceeds its own Rules.
//   - A refused command changes only its client's bookkeeping and the audit log.
//   - Every command needs a principal, except the founding Init and Barrier.
//   - A client belongs to one node and counts only against that node's limits. An unauthorized
//     command does not register a client.
//   - Every write to watched data appears in the history.
//   - Node, job and volume IDs are never reused.
//   - A page of PIDs has one owner until that node leaves the cluster.
//   - One command both uses a token and adds the member.
//   - A job never returns to an older incarnation or from an observed exit. The state "lost" is a
//     presumption, which an observed exit replaces.
//   - A restartable job has one incarnation at a time. The command that records the loss of one
//     creates the next, and later reports from the old one have no effect.
//   - Each task of a submission is pending, dropped, active or recorded, and only an active one has an
//     unfinished job record. The command that ends a task also updates its submission and the usage.
//   - The state retains all unfinished jobs, the last MaxFinished finished jobs, and a bounded number
//     of clients per node and results per client (StoreClients, Window, OtherClients, OtherWindow).
//
// # Locks
//
// None: the group calls Apply from one goroutine. A View is as safe for concurrent use as its reader.
//
// # Failure
//
// A malformed command is refused in its Result. Results are stored, so the text of a refusal is part
// of the replicated format. If the state cannot be read or decoded, Apply panics with an error,
// because the replica must stop; a View returns an error of class Corrupt or IO. Apply also panics,
// with class NotSupported, if the cluster uses a rule version that this release does not implement.
package state
