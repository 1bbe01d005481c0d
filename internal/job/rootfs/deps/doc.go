// Package deps finds the files that a command needs before it starts. The home node describes them,
// and the executing node checks that it has the same ones.
//
// A likeness lists a command's programs, their interpreters and libraries, each with size and
// modification time, and its working directory. It omits the shared file system and the directories
// that are always local (jobapi.Own). Files that a program starts or loads later are not detected.
//
// Invariants: all files are examined with the calling thread's permissions, and only regular files are
// opened. Package managers preserve modification times, so the files of one package match on all
// nodes. A copy usually does not match, which costs speed but never changes the result.
package deps
