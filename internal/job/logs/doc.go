// Package logs stores the output of a detached job in the job's directory: all of it while it is
// small, otherwise the most recent part.
//
// A stream is what the program writes to one descriptor, with offsets counted from its start. A piece
// is a file with part of a stream: `out` starts at offset 0 and `out.N` at offset N. A job with little
// stored output has only `out`.
//
// A replica also has the streams `out-times` and `err-times`, with one mark for each write: its offset and its time.
// Output without a mark has no time. Marks are copied to other nodes, but are not part of a migration.
//
// Invariants:
//   - At most Bound.Most bytes of a stream are kept.
//   - While the disk has less than Bound.Spare free, a stream releases space and uses no more, except
//     for its last few lines.
//   - The oldest piece is removed first. Pieces end at a line boundary unless the line is very long.
//   - Offsets never change: a reader that stopped at N resumes at N.
//
// A program that prints a lot is throttled, as by a slow reader (rate).
//
// Failures: output that cannot be written is skipped, like removed output. The program sees no error.
package logs
