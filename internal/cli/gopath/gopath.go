// Package gopath keeps the program from looking into its caller's home directory before
// main. Package withstack (github.com/cockroachdb/errors), which comes with the store's,
// looks for Go's sources there in its init; a home in /unum takes 20 s to answer while too
// few nodes are up, and just then people ask for unum status.
//
// Packages are initialized in the order of their import paths, those they import first:
// this one imports go/build alone and comes right behind it; withstack waits for net/http.
package gopath

import "go/build"

func init() { build.Default.GOROOT, build.Default.GOPATH = "", "" }
