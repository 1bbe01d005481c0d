// Package relay lets the users of a client node run jobs and query the cluster, through a storage node.
//
// The Client takes requests from the local control socket. For each, it opens one RPC stream to the Server of a
// storage node, which handles the request as that of a local user and becomes the home of any job.
//
// # Invariants
//
//   - The Server takes the user's IDs from the cluster state, by the credential that comes with each request.
//   - It serves only the run and images verbs, and the methods of api.Relayed.
//   - A request goes to a second storage node only if the first has certainly not begun it.
//   - A job's exit is reported after all its output.
//
// # Failure
//
// A request ends with its stream. The client then reattaches an attached job with a new request to the same home, until
// the job's patience ends (attached.go). The home holds nothing that this needs: the client keeps input until the job's
// node has it, and that node keeps output and the exit status until the client has them.
package relay
