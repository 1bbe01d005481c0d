package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/lab/chart"
)

// plot draws what BenchmarkClean of internal/store/segment has printed, beside the write costs that Rosenblum and
// Ousterhout (1992) compare with.
func plot(w io.Writer, r io.Reader) error {
	written := chart.Curve{Name: "Unum: written", Measured: true}
	cost := chart.Curve{Name: "Unum: read and written (write cost)", Measured: true}
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		var full float64
		if _, err := fmt.Sscanf(lines.Text(), "BenchmarkClean/%f", &full); err != nil {
			continue
		}
		words := strings.Fields(lines.Text())
		for unit, c := range map[string]*chart.Curve{"written/put": &written, "read+written/put": &cost} {
			i := slices.Index(words, unit)
			if i < 1 {
				return fmt.Errorf("no %s in %q", unit, lines.Text())
			}
			y, err := strconv.ParseFloat(words[i-1], 64)
			if err != nil {
				return err
			}
			c.X, c.Y = append(c.X, full), append(c.Y, y)
		}
	}
	if len(cost.X) == 0 || lines.Err() != nil {
		return errors.Join(errors.New("no results of BenchmarkClean on standard input"), lines.Err())
	}
	even := chart.Curve{Name: "LFS, all segments equally full: 2/(1-u)"}
	for u := 0.0; u <= 80; u += 2 {
		even.X, even.Y = append(even.X, u), append(even.Y, 2/(1-u/100))
	}
	ffs := chart.Curve{Name: "the LFS paper's improved FFS", X: []float64{0, slices.Max(cost.X)}, Y: []float64{4, 4}}
	return chart.Curves(w, "Bytes moved for each new byte; 90 % of the writes to 10 % of the blocks", "disk in use, u, in %", []chart.Curve{written, cost, even, ffs})
}
