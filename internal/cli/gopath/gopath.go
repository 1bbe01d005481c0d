// Package gopath keeps the program from looking into its caller's home directory before
// main. Package withstack (github.com/cockroachdb/errors), which Pebble imports,
// looks for Go's sources there in its init. Without a quorum, a home directory in /unum takes
// 20 s to answer, which would delay unum status when it is needed most.
//
// Packages are initialized in import path order, each after its imports. This one imports
// only go/build, so it runs before withstack, which also waits for net/http.
package gopath

import "go/build"

func init() { build.Default.GOROOT, build.Default.GOPATH = "", "" }
