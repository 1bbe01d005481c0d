// Package home serves the node on which a job is submitted. It checks the request, chooses a node, offers the job to
// that node's manager (package agent), and connects an attached job with its caller. It also answers for any job of
// the cluster: it lists, signals, waits for, migrates and restores jobs, reads their output, and drains nodes.
//
// Home.Run (home.go) follows one command from the request to its end, and a course (course.go) is one connection to
// the command's node. queries.go finds jobs and asks their nodes, and controlapi.go serves that to the CLI. Package
// proto has the messages. A command may be started inside another job; the home reaches the jobs of its own node
// only through proto.LocalJobs.
//
// # Invariants
//
//   - Once a job's start was committed and not refused, the job is never offered to another node.
//   - An exit status is reported once, after all output written before the job's namespace
//     ended. If some output was lost in transit, code 125 and a message are reported instead.
//     An exit status that has arrived takes precedence over an unresponsive node.
//
// # Failures
//
// If a node refuses a job, is unreachable before the start is sent, or lacks what the command needs, the next
// candidate is tried, and finally the home node. If the node becomes unresponsive later, the job is lost, and its
// caller gets code 125 when the lease has ended.
package home
