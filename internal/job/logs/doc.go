// Package logs keeps what a detached job prints, in its directory: all of it while it is
// little, and else its end.
//
// Words: a stream is what the program writes to one descriptor; its bytes are numbered from
// its beginning. A piece is a file with some of them: `out` has those from 0 on, `out.N` those
// from N on. A job of which little is kept has `out` alone.
//
// Invariants: of a stream no more than Bound.Most is kept. While less than Bound.Spare is free
// on the disk it gives space back, and takes none, but for its last few lines. The oldest
// piece goes first, and pieces end with a line unless that is very long. Numbers do not change
// by that: who has read up to N goes on at N.
//
// Who prints a lot is held back, as by a slow reader (rate).
//
// On failure: what the disk does not take is left out, as what has gone is. The program hears
// nothing of it.
package logs
