// Package tutorials runs the pages of docs/tutorials in labs, and compares the output with what the pages show.
//
// In a page, every block of code is a transcript. A line such as "ana@alpha$ unum status" is a command, which runs in that
// user's login shell on that machine and must succeed. The lines below it are all of its output. Blank lines and the
// width of spaces do not count, and a line "..." stands for any number of lines. The machines have the addresses 10.0.0.1,
// 10.0.0.2 and so on, in the order of their first commands.
//
// HTML comments before a block tell the test the rest:
//
//	<!-- varies: WORD... -->  In this block's output, each WORD stands for any text without spaces.
//	<!-- copy: WORD... -->    The same, and in the rest of the page WORD stands for what was printed, such as a token.
//	<!-- wait -->             The first command is repeated until it prints what the page shows.
//	<!-- input: TEXT -->      The reader types TEXT into the first command.
//	<!-- lab: VERB ARG... --> The reader does something to a machine, such as "cut laptop"; unum lab does it here.
//	<!-- skip: REASON -->     A lab cannot run this block.
package tutorials

import (
	"testing"

	"github.com/unum-os/unum/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
