// Package deps finds out which files a command needs before it is started: where it was typed, to
// describe them, and where it is to run, to see whether they are there and the same.
//
// Words: a likeness names the programs of a command, their interpreters and libraries with size and
// time, and its working directory. What is in the tree, or is each machine's own (jobapi.Own), is
// in none. What a program starts or loads later is not seen.
//
// Invariants: all is looked at with the rights of the thread that calls, and nothing is opened but
// regular files. A package manager keeps the times of files, so those of one package are alike
// everywhere; a copy is mostly not, which costs speed and never the result.
package deps
