// Scale builds the synthetic data that bench/scale/run measures.
package main

import (
	"fmt"
	"os"
	"strconv"
)

const usage = `usage: scale store DIR GB   appends GB gigabytes of sparse segments to the block store in DIR`

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) == 3 && args[0] == "store" {
		gb, err := strconv.ParseUint(args[2], 10, 24)
		if err != nil {
			return err
		}
		return fillStore(args[1], int(gb*1e9/segmentSize))
	}
	return fmt.Errorf("%s", usage)
}
