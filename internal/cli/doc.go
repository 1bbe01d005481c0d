// Package cli implements the subcommands of unum, including those that run the daemon.
//
// The exceptions are run and sh, which package job/frontend implements so that they start
// quickly, and lab, which package lab supplies. [Main] is the entry point. Package
// cmdenv has what all subcommands share, here and in the packages below.
//
// Most subcommands call the local daemon through the control API and print its answer.
// Results go to standard output, and errors and progress to standard error. The exit code is
// 0 on success, 125 if Unum failed and 128+n after signal n, unless the help text says
// otherwise. Functions that return an exit code have already printed their error.
//
// The help texts are the source of the manual pages and of docs/reference/cli.md.
package cli
